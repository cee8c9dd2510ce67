// Overview: is history safe, how far is each link behind, and what needs attention.
import { act, ask, command, count, h, lsn, moment, put, s, seconds, sentence, size, span } from './dom.js';
import { recentAccidents } from './accidents.js';

const urgent = ['sources', 'archive', 'damage', 'slots', 'primary', 'mounts', 'disk', 'nodes', 'replicas', 'object store', 'lag', 'duties', 'leases', 'certificates', 'versions', 'clocks', 'proof'];
const kept = 120; // seconds that the chart shows

export default function overview(root, { every, signal }) {
  const verdict = h('div', { 'aria-live': 'polite' }, h('p', { class: 'quiet' }, 'Loading…'));
  const reach = h('p', { class: 'window' });
  const links = h('ol', { class: 'links' });
  const chart = h('div', { class: 'chart' });
  const faults = h('div');
  const nodes = h('div', { class: 'scroll' });
  const shards = h('div');
  const check = h('button', { type: 'button', onclick: () => examine() }, 'Check again');
  const alarm = h('p');
  const latest = recentAccidents(signal, (open) => put(alarm, open,
    open > 0 && [sign('wait'), `${count(open, 'possible accident')} to review below`]));
  const recent = h('div', { hidden: true }, latest.section); // until there is a history
  root.append(
    h('section', { class: 'verdict' }, verdict, reach, alarm),
    h('section', {}, h('div', { class: 'title' }, h('h2', {}, 'Needs attention'), check), faults),
    recent,
    h('section', {}, h('h2', {}, 'Replication and backup lag'), links, chart),
    h('section', {}, h('h2', {}, 'Nodes'), nodes),
    h('section', {}, h('h2', {}, 'Shards'), shards),
  );

  const rates = [];
  let follow;
  let main;
  let failures = []; // of the nodes' duties
  let denied = false; // what history has
  let primary = 0;

  const show = () => {
    if (!follow) return;
    if (denied) put(verdict, 'denied', () => [h('h1', {}, sign('wait'), 'Node and replication status'), h('p', {}, 'Viewing the history requires a certificate with the reader role.')]);
    else showVerdict(verdict, reach, follow, main, failures);
    showLinks(links, follow, main);
  };
  every(1000, async () => {
    try {
      const status = await ask('status');
      const now = status.nodes.flatMap((n) => n.health?.duties || []).map((d) => d.failure).filter((f) => f?.fault);
      if (now.length !== failures.length && !check.disabled && !check.hidden) examine();
      [follow, failures] = [status.follow, now];
    } catch (e) { // nobody is to take old figures for new ones
      follow = null;
      root.classList.add('old');
      put(verdict, 'old', () => [h('h1', {}, sign('bad'), 'No response'), h('p', {}, 'The figures below may be out of date.')]);
      throw e;
    }
    root.classList.remove('old');
    primary = lsn(follow.primary_lsn);
    rates.push(follow.wal_bytes_per_second);
    if (rates.length > kept) rates.shift();
    showRate(chart, rates);
    show();
  });
  every(2000, async () => {
    if (denied) return;
    try {
      const info = await ask('info');
      main = info.branches.find((b) => b.alias === 'main') || null;
      if (main?.newest_time && recent.hidden) {
        recent.hidden = false;
        every(30000, latest.refresh);
      }
      show();
    } catch (e) {
      if (!e.denied) throw e;
      denied = true;
      show();
    }
  });
  every(3000, async () => {
    const [n, m] = await Promise.all([ask('nodes'), ask('shards')]);
    showNodes(nodes, n.nodes, primary);
    showShards(shards, m.shards || []);
  });

  const examine = async () => {
    check.disabled = true;
    try {
      const found = await act('doctor');
      if (!signal.aborted) showFaults(faults, found);
    } catch (e) {
      if (!signal.aborted) put(faults, e.message, e.denied ? h('p', { class: 'quiet' }, 'Running these checks requires a certificate with the admin role.') : h('p', { class: 'problem' }, 'Could not run the checks. ', sentence(e.message)));
      check.hidden = Boolean(e.denied);
    } finally {
      check.disabled = false;
    }
  };
  put(faults, 'wait', h('p', { class: 'quiet' }, 'Checking the primary, the nodes and the object store…'));
  every(120000, examine);
}

// judge says in a word and a sentence how history is.
function judge(follow, main, failures) {
  if (!main && follow.state === 'detached') return ['bad', 'There is no history yet', 'No primary is attached. To attach one, run:', 'everpage attach CONNINFO'];
  if (!main || (lsn(follow.consistent_lsn) === 0 && ['importing', 'catching up'].includes(follow.state))) {
    const done = follow.import_bytes_total ? `${size(follow.import_bytes_done)} of ${size(follow.import_bytes_total)} received` : follow.message;
    return ['wait', 'The initial import is in progress', done];
  }
  if (main.holes.length) return ['bad', 'History has a gap', main.holes.join('; ')];
  if (main.damaged.length) return ['bad', 'Some pages cannot be read', `They belong to ${count(main.damaged.length, 'relation')}: ${main.damaged.map((d) => d.name || d.path).slice(0, 3).join(', ')}${main.damaged.length > 3 ? '…' : ''}`];
  if (follow.kind === 'replay' && follow.state === 'detached') return ['wait', 'This history was imported', 'New changes are not being recorded.'];
  if (!['streaming', 'catching up', 'importing'].includes(follow.state)) {
    return ['bad', 'WAL is not streaming from the primary', `${follow.message ? `${sentence(follow.message)} ` : ''}History is intact, but new changes are not being recorded.`];
  }
  if (failures.length) return ['bad', 'Something needs attention', [...new Set(failures.map((f) => f.effect))].slice(0, 3).join('; ')];
  if (main.unproven.length) return ['wait', 'History has no gaps, but part of it cannot be restored', main.unproven.join('; ')];
  return ['good', 'History is intact', ''];
}

function showVerdict(el, reach, follow, main, failures) {
  if (main === undefined) return;
  const [state, title, text, line] = judge(follow, main, failures);
  const from = main?.oldest_time;
  const to = main?.newest_time;
  put(el, [state, title, text], () => [h('h1', {}, sign(state), title), text && h('p', {}, sentence(text)), line && command(line)]);
  const what = main?.holes.length || main?.damaged.length || main?.unproven.length ? 'History extends from ' : 'Restorable to any point from ';
  put(reach, [from, to, what], () => from && to && [what, moment(from), ' to ', moment(to), h('span', { class: 'quiet' }, ` · ${span(seconds(to) - seconds(from))}`)]);
}

// sign is a shape for each state, for those who can't tell the colours.
export function sign(state) {
  const shapes = { good: 'M5 12.5l4.5 4.5L19 7.5', bad: 'M12 6v7M12 16.5v1', wait: 'M7 12h.5M12 12h.5M17 12h.5' };
  const frame = state === 'bad' ? s('path', { d: 'M12 1.5L23 21.5H1z', class: 'frame' }) : s('circle', { cx: 12, cy: 12, r: 11, class: 'frame' });
  return s('svg', { viewBox: '0 0 24 24', class: `sign ${state}`, 'aria-hidden': 'true' }, frame, s('path', { d: shapes[state], class: 'mark' }));
}

function showLinks(el, follow, main) {
  const primary = lsn(follow.primary_lsn);
  const stage = (name, what, at) => ({ name, what, at, behind: Math.max(0, primary - lsn(at)) });
  const list = [
    { ...stage('Primary', 'current WAL position', follow.primary_lsn), first: true },
    stage('Received', 'by a node', follow.received_lsn),
    stage('Durable', 'on disk, acknowledged', follow.durable_lsn),
    stage('Readable', 'pages can be read', follow.readable_lsn),
  ];
  const store = main?.backup;
  list.push(store
    ? { name: 'Object store', what: store.lag_bytes > 0 ? `WAL archive; page backup ${size(store.lag_bytes)} behind` : 'WAL archive and page backup', behind: store.archive_lag_bytes, late: store.archive_lag_seconds }
    : { name: 'Object store', what: 'backup outside the nodes', none: main === undefined ? 'Not shown' : 'Not configured' });
  put(el, list, () => list.map((x) => h('li', { class: x.none ? 'none' : x.behind > 0 ? 'behind' : 'level' },
    h('h3', {}, x.name),
    h('p', { class: 'figure' }, x.none ? x.none : x.first ? follow.state : x.behind > 0 ? `${size(x.behind)} behind` : 'Up to date'),
    h('p', { class: 'quiet' }, x.what, x.late >= 1 ? `, lag ${span(x.late)}` : ''),
    x.at && h('p', { class: 'lsn' }, x.at))));
}

function showRate(el, rates) {
  const top = Math.max(...rates, 1024);
  const x = (i) => (kept - rates.length + i) * (600 / (kept - 1));
  const y = (v) => 58 - (v / top) * 54;
  const line = rates.map((v, i) => `${x(i).toFixed(1)},${y(v).toFixed(1)}`);
  put(el, rates.slice(-kept).concat(rates.length), () => [
    h('p', {}, h('strong', {}, `${size(rates.at(-1))}/s`), h('span', { class: 'quiet' }, ` of WAL. Peak in the last two minutes: ${size(Math.max(...rates))}/s`)),
    s('svg', { viewBox: '0 0 600 60', preserveAspectRatio: 'none', 'aria-hidden': 'true' },
      s('polygon', { points: `${x(0)},60 ${line.join(' ')} 600,60` }), s('polyline', { points: line.join(' ') })),
  ]);
}

function showFaults(el, found) {
  const rank = (name) => (urgent.indexOf(name) + urgent.length + 1) % (urgent.length + 1); // what is new comes last
  const list = found.checks.flatMap((c) => c.faults.map((f) => ({ ...f, check: c.name }))).sort((a, b) => rank(a.check) - rank(b.check));
  const fine = found.checks.filter((c) => !c.faults.length);
  const item = (state, prefix) => (f) => h('li', {},
    h('h3', {}, sign(state), prefix, sentence(f.fault).replace(/\.$/, ''), f.node && h('span', { class: 'quiet' }, ` · ${f.node}`)),
    h('p', {}, sentence(f.cause)),
    cure(f.cure));
  const items = [...list.map(item('bad', '')), ...(found.warnings || []).map(item('wait', 'Warning: '))];
  put(el, found, () => [
    items.length ? h('ul', { class: 'faults' }, items) : h('p', {}, sign('good'), 'No problems found.'),
    (found.unchecked || []).map((c) => h('p', { class: 'quiet' }, h('strong', {}, `Not checked (${c.name}): `), sentence(c.reasons.join('; ')))),
    h('details', {}, h('summary', {}, `${count(fine.length, 'check')} passed`), h('ul', {}, fine.map((c) => h('li', {}, h('strong', {}, c.name), `: ${c.what}`)))),
  ]);
}

// cure puts the command at the end of a cure where it can be copied.
function cure(text) {
  const [, first, line] = text.match(/^(.*: )?((?:everpage|timedatectl) [^;,]*)$/s) || [null, text];
  return [first && h('p', {}, h('strong', {}, 'What to do: '), first), line && command(line)];
}

function showNodes(el, nodes, primary) {
  const list = [...nodes].sort((a, b) => a.alive - b.alive || a.name.localeCompare(b.name, 'en', { numeric: true }));
  const behind = (n) => Math.max(0, primary - lsn(n.readable_lsn));
  put(el, list.map((n) => [n.name, n.alive, n.state, n.follow, size(behind(n)), size(n.disk_free_bytes), size(n.store_bytes), n.full_shards, n.joining_shards]), () => h('table', {},
    h('thead', {}, h('tr', {}, ['Node', 'State', 'Reads', 'Shards', 'Disk free', 'Page store', 'Release'].map((t) => h('th', { scope: 'col' }, t)))),
    h('tbody', {}, list.map((n) => h('tr', { class: n.alive ? '' : 'away' },
      h('th', { scope: 'row' }, n.name, n.leader && h('span', { class: 'tag' }, 'leader')),
      h('td', {}, sign(n.alive ? 'good' : 'bad'), n.alive ? (n.state === 'active' ? n.follow || 'up' : n.state) : 'unreachable'),
      h('td', {}, !n.alive ? '–' : behind(n) ? `${size(behind(n))} behind` : 'up to date'),
      h('td', {}, String(n.full_shards), n.joining_shards ? `, ${n.joining_shards} being copied` : ''),
      h('td', {}, n.alive ? size(n.disk_free_bytes) : '–'),
      h('td', {}, n.alive ? size(n.store_bytes) : '–'),
      h('td', {}, n.version || '–'))))));
}

function showShards(el, shards) {
  const copies = (x) => (x.replicas || []).filter((r) => r.role === 'full' && r.alive).length;
  const least = Math.min(...shards.map(copies));
  const moves = shards.filter((x) => (x.replicas || []).some((r) => r.role !== 'full'));
  const lost = shards.filter((x) => copies(x) === 0);
  put(el, shards, () => [
    h('p', {}, shards.length ? `${count(shards.length, 'shard')}, each on at least ${count(least, 'reachable node')}.` : 'There are no shards yet.',
      moves.length ? ` ${count(moves.length, 'shard')} being moved.` : ''),
    lost.length > 0 && h('p', {}, sign('bad'), `No reachable node has shard ${lost.slice(0, 20).map((x) => x.shard || 0).join(', ')}.`),
    moves.length > 0 && h('ul', { class: 'moves' }, moves.slice(0, 20).map((x) => h('li', {}, `Shard ${x.shard || 0}: `, x.replicas.map((r) => (r.role === 'joining' ? `to ${r.node}` : r.role === 'leaving' ? `from ${r.node}` : `on ${r.node}`)).join(', ')))),
  ]);
}
