// Time: what can be restored, as a time line; a moment of it, the commits around it, and what to type to get there.
import { ask, command, count, endpoint, exact, h, moment, put, quote, seconds, sentence, source, size, span, stamp } from './dom.js';
import { transactionLink } from './changes.js';
import { walChart } from './charts.js';
import { cloneForm } from './clone.js';
import { notable } from './notable.js';

const ticks = 1000; // steps of the time line, whatever its length
const usual = ['latest', '1 minute ago', '10 minutes ago', '1 hour ago', 'yesterday 12:00'];

export default function time(root, { every, onNews, report, signal, fields }) {
  const line = h('div', { class: 'line' });
  const field = h('input', { id: 'moment', name: 'moment', autocomplete: 'off', spellcheck: 'false', placeholder: '10 minutes ago', list: 'usual' });
  const answer = h('div', { 'aria-live': 'polite' });
  const slider = h('input', { type: 'range', 'aria-label': 'Point in time', min: 0, max: ticks, value: ticks });
  const branches = h('div', { class: 'branches' });
  const branch = h('select', { 'aria-label': 'Lineage', onchange: () => { choose(field.value || 'latest'); search(); draw(); } });
  const which = h('div', {});
  const axis = h('div', { class: 'axis', 'aria-hidden': 'true' });
  const middle = h('span');
  const marks = h('div', { class: 'marks' });
  const kinds = h('div', {}, h('p', { class: 'quiet' }, 'Loading…'));
  const cloneList = h('section', { class: 'clone-list', hidden: true });
  const standing = notable({ signal, report });
  line.append(standing.marks, h('div', { class: 'track' }, branches, slider), axis, marks);
  root.append(
    h('section', {}, h('h1', {}, 'Restorable history'), h('p', { class: 'quiet' }, 'Any point on the line can be restored. Click the line, use the arrow keys, or type a target. Click a mark to see what a transaction did.'), line),
    standing.section,
    h('form', { class: 'ask', onsubmit: (e) => { e.preventDefault(); choose(field.value); } },
      h('label', { for: 'moment' }, 'Target'), field, h('button', {}, 'Show'), which,
      h('datalist', { id: 'usual' }, usual.map((value) => h('option', { value }))),
      h('p', { class: 'quiet' }, 'A time (“yesterday 14:00”, or as in the server log), an LSN, “before transaction 4711”, “after transaction 4711”, or the name of a restore point. A time without a zone is read in the zone of the console’s machine.')),
    answer,
    cloneList,
    h('section', {}, h('h2', {}, 'WAL by record type'), kinds),
  );

  let known = [];
  let clones = [];
  let chosen = '';
  let from = 0;
  let to = 1;
  let at = Infinity; // where the line's mark is, in seconds; it stays at the end while that moves on
  every(2000, async () => {
    const info = await ask('info');
    known = info.branches.filter((b) => b.oldest_time && b.newest_time);
    if (!known.length) {
      put(answer, 'none', h('p', {}, 'There is no history yet. The initial import must complete first.'));
      return;
    }
    draw();
    stored(known.find((b) => b.alias === 'main')?.backup?.oldest_lsn);
    put(which, known.map((b) => [b.number, b.alias]), () => known.length > 1 && ['on ', branch]);
    put(branch, known.map((b) => [b.number, b.alias]), () => [h('option', { value: '' }, 'main, or the lineage that has the target'), known.map((b) => h('option', { value: b.number }, `lineage ${b.number}${b.alias ? `, ${b.alias}` : ''}`))]);
    if (!chosen) choose(fields.get('at') || 'latest');
    if (!outdated || standing.busy()) return;
    search();
    await showKinds();
    outdated = false;
  });
  let outdated = true; // the transactions and the WAL have yet to be read
  onNews(() => { outdated = true; });
  const search = () => {
    if (marked()) standing.search(marked());
  };
  const marked = () => known.find((b) => (branch.value ? String(b.number) === branch.value : b.alias === 'main'));
  const showKinds = async () => {
    const stats = await ask('activity', { from: known.find((b) => b.alias === 'main')?.oldest_time ?? '1 hour ago', steps: 60, top: 0 });
    walChart(kinds, stats, stats.kinds.map((k) => ({ ...k, title: k.name })), { bars: true });
  };
  const look = async () => {
    clones = (await ask('clones')).filter((c) => c.lsn && !c.shared && !c.once && (!source || (c.source || 'default') === source));
    cloneList.hidden = clones.length === 0;
    put(cloneList, clones.map((c) => [c.name, c.state, c.uri]), () => [h('h2', {}, 'Clones on the console’s machine'), clones.map(cloneRow)]);
    if (known.length) draw();
  };
  every(30000, look);

  // The object store has its own beginning: it is told as a time once.
  let begins = {};
  const stored = async (lsn) => {
    if (!lsn || lsn === '0/0' || begins.lsn === lsn) return;
    begins = { lsn };
    try {
      const { around } = await ask('lsn', { lsn });
      begins.time = around.at(-1)?.time;
      draw();
    } catch { /* older than what nodes have: the line begins there */ }
  };

  const draw = () => {
    const first = known.reduce((a, b) => (seconds(a.oldest_time) <= seconds(b.oldest_time) ? a : b)).oldest_time;
    const last = known.reduce((a, b) => (seconds(a.newest_time) >= seconds(b.newest_time) ? a : b)).newest_time;
    from = seconds(first);
    to = Math.max(seconds(last), from + 0.001);
    const share = (t) => `${(100 * (t - from)) / (to - from)}%`;
    mark();
    standing.place(from, to);
    const listed = known.toSorted((a, b) => (b === marked()) - (a === marked())); // next to its marks
    put(branches, listed.map((b) => [b.number, b.alias, b.oldest_time, b.newest_time, b.holes]), () => listed.map((b) => {
      const start = seconds(b.oldest_time);
      const bar = h('div', { class: b.alias === 'main' ? 'bar main' : 'bar', style: { marginLeft: share(start), width: share(from + Math.max(seconds(b.newest_time) - start, (to - from) / 200)) } });
      const notes = [b.parent && `forked from lineage ${b.parent}`, b.lost_count > 0 && `${count(b.lost_count, 'commit')} only on this lineage`, b.holes.length > 0 && `has a gap: ${b.holes[0]}`, b.horizon_lsn !== '0/0' && 'older history was removed'];
      return h('div', { class: 'branch' }, h('p', {}, h('strong', {}, b.alias === 'main' ? `Lineage ${b.number}, main` : `Lineage ${b.number}`), h('span', { class: 'quiet' }, ` ${notes.filter(Boolean).join(', ')}`)), bar);
    }));
    const main = known.find((b) => b.alias === 'main');
    const points = restorePoints(known);
    const copies = clones.filter((c) => !c.time.startsWith('0001')).map((c) => ({ ...c, at: Date.parse(c.time) / 1000 }));
    const stored = main?.backup?.newest_lsn === '0/0' ? undefined : main?.backup;
    const safe = stored && begins.time && [Math.max(from, seconds(begins.time)), Math.max(from, seconds(main.newest_time) - main.backup.archive_lag_seconds)];
    put(marks, [points, copies.map((c) => [c.name, c.state, c.uri]), safe && safe.map(Math.round), from, Math.round(to)], () => [
      (points.length > 0 || copies.length > 0) && h('div', { class: 'pins', 'aria-hidden': 'true' }, points.map((p) => h('i', { class: 'point', style: { left: share(seconds(p.time)) } })), copies.filter((c) => c.at >= from).map((c) => h('i', { class: 'clone', style: { left: share(c.at) } }))),
      safe && h('div', { class: 'safe', title: 'In the object store', style: { marginLeft: share(Math.min(to, safe[0])), width: `${Math.max(0.5, (100 * (safe[1] - safe[0])) / (to - from))}%` } }),
      safe && h('p', { class: 'quiet' }, 'The thin line shows what can be recovered from the object store alone.'),
      points.length > 0 && h('p', { class: 'chips' }, h('span', { class: 'point' }, points.length === 1 ? 'Restore point' : 'Restore points'),
        points.slice(-12).reverse().map((p) => h('button', { type: 'button', title: exact(p.time), onclick: () => choose(p.lsn, false, p.branch) }, p.name))),
      copies.length > 0 && h('p', { class: 'chips' }, h('span', { class: 'clone' }, copies.length === 1 ? 'Clone' : 'Clones'),
        copies.slice(0, 12).map((c) => h('button', { type: 'button', title: `${c.state}, ${size(c.bytes)} on disk`, onclick: () => choose(c.lsn, false, c.branch) }, c.name))),
    ]);
    put(axis, [first, last], () => [h('span', {}, moment(first)), middle, h('span', {}, moment(last))]);
  };
  const mark = () => {
    slider.value = Math.min(1, (at - from) / (to - from)) * ticks;
    middle.textContent = at >= to ? span(to - from) : `Target: ${stamp(at)}`;
    slider.setAttribute('aria-valuetext', at >= to ? 'latest' : instant(at));
  };

  let waiting;
  slider.addEventListener('input', () => {
    clearTimeout(waiting);
    at = Number(slider.value) === ticks ? Infinity : from + (slider.value / ticks) * (to - from);
    field.value = at === Infinity ? 'latest' : instant(at);
    mark();
    waiting = setTimeout(() => choose(field.value, true), 150);
  });

  let turn = 0;
  const choose = async (text, slid = false, on = branch.value) => {
    const mine = ++turn;
    chosen = text.trim() || 'latest';
    if (!slid) field.value = chosen;
    try {
      const found = await resolve(chosen, on);
      if (mine !== turn || signal.aborted) return;
      const before = found.around.filter((e) => lower(e.end_lsn, found.lsn));
      if (!slid) {
        at = chosen === 'latest' || !before.length ? Infinity : seconds(before.at(-1).time);
        mark();
      }
      const elsewhere = known.some((b) => b.number === found.branch && b.alias !== 'main');
      const side = sideOf(chosen);
      put(answer, [found, side], () => show(found, before.length, elsewhere, side, (to) => choose(to, false, found.branch), look));
    } catch (e) {
      if (mine === turn && !signal.aborted) put(answer, e.message, h('p', { class: 'problem', role: 'alert' }, sentence(e.message)));
    }
  };
}

// restorePoints lists each point once, although every later lineage inherits it. That of main is preferred.
function restorePoints(lineages) {
  const mainLast = lineages.toSorted((a, b) => (a.alias === 'main') - (b.alias === 'main'));
  const all = mainLast.flatMap((b) => b.restore_points.map((p) => ({ ...p, branch: b.alias === 'main' ? '' : b.number })));
  const distinct = new Map(all.map((p) => [`${p.lsn} ${p.time}`, p]));
  return [...distinct.values()].sort((a, b) => seconds(a.time) - seconds(b.time));
}

const cloneRow = (c) => h('div', {}, h('p', {}, h('strong', {}, c.name), h('span', { class: 'quiet' }, ` ${c.state}, at ${c.lsn}`)),
  c.uri && command(`psql ${quote(c.uri)}`));

const number = (text) => text.split('/').reduce((sum, part) => sum * 2 ** 32 + parseInt(part, 16), 0);
const lower = (a, b) => number(a) <= number(b);
const instant = (t) => stamp(t, new Date(t * 1000).toISOString().slice(19, 23));

// resolve has what was typed read as everpage sql reads it.
const resolve = (text, branch) => (text === 'latest' ? ask('lsn', { branch }) : ask('moment', { text, branch }));

// sideOf names copies of a moment. One that was asked for as "after a transaction" has that transaction, and must not
// be called "before".
const sideOf = (text) => (/^(after[-_ ]+)?((xid|transaction)[-_ ]*)?\d+$/i.test(text) ? 'after' : 'before');

// show lists the commits around a moment, and the lines that lead there. LSNs of another lineage than main need its number.
function show(found, before, elsewhere, side, choose, look) {
  const at = `--lsn ${found.lsn}${elsewhere ? ` --branch ${found.branch}` : ''}`;
  const [, host = '', port = ''] = endpoint.match(/^\[?(.*?)]?:([^:]*)$/) ?? [];
  const rows = found.around.map((e, i) => h('tr', { class: i < before ? '' : 'after' },
    h('td', {}, i < before ? 'before' : 'after'),
    h('td', {}, h('time', {}, exact(e.time))),
    h('td', {}, e.name ? `${e.kind} “${e.name}”` : [e.kind, e.xid > 0 && [' of transaction ', e.kind.startsWith('commit') ? h('a', { href: transactionLink(e.xid, elsewhere && found.branch) }, String(e.xid)) : String(e.xid)]]),
    h('td', { class: 'lsn' }, e.end_lsn),
    ['before', 'after'].map((to) => h('td', {}, h('button', { type: 'button', 'aria-label': `Go to just ${to} transaction ${e.xid}`, onclick: () => choose(`${to} transaction ${e.xid}`) }, `Just ${to}`)))));
  return [
    h('section', {}, h('h2', {}, 'Commits around the target'),
      h('p', {}, 'The target is ', h('strong', { class: 'lsn' }, found.lsn), elsewhere ? ` on lineage ${found.branch}` : '', found.note ? `. ${sentence(found.note)}` : '. Transactions listed as “after” are not included.'),
      found.warning && h('p', { class: 'problem', role: 'alert' }, sentence(found.warning)),
      rows.length ? h('div', { class: 'scroll' }, h('table', {}, h('thead', {}, h('tr', {}, ['', 'Time', 'Event', 'LSN', '', ''].map((t) => h('th', { scope: 'col' }, t)))), h('tbody', {}, rows))) : h('p', { class: 'quiet' }, 'There are no commits near the target.')),
    h('section', {}, h('h2', {}, 'Use this target'),
      h('p', {}, 'A clone is a writable server at this target. It starts within a second, on the console’s machine.'),
      cloneForm({ lsn: found.lsn, branch: elsewhere ? found.branch : '' }, side, 'Start a clone', look), h('p', {}, 'From a terminal:'), command(`everpage clone create ${side} ${at}`),
      !elsewhere && [h('p', {}, 'From any client, while ', h('code', {}, 'everpage sql'), ' is running:'), command(`psql -h ${quote(host)} -p ${quote(port)} ${source && `${source}/`}postgres@${found.lsn}`)],
      h('p', {}, 'To restore a data directory:'), command(`everpage restore /srv/${side} ${at}`),
      h('p', {}, h('a', { href: `#pages?lsn=${found.lsn}${elsewhere ? `&branch=${found.branch}` : ''}` }, 'Inspect pages at this target'))),
  ];
}
