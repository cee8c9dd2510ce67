// Relations: where writes and full-page images go, how relations grow, and what their history costs.
import { ask, breakable, count, h, moment, put, seconds, sentence, size } from './dom.js';
import { fullName } from './changes.js';
import { walChart } from './charts.js';

const pageSize = 8192;
const rows = 50; // of the table at once
const lookups = 10; // past states of the catalogs in which the names of removed files are looked for
const busiest = 20; // relations on the map
const spans = [['10 minutes ago', 'the last 10 minutes', 600], ['1 hour ago', 'the last hour', 3600], ['6 hours ago', 'the last 6 hours', 21600], ['1 day ago', 'the last day', 86400], ['7 days ago', 'the last 7 days', 604800]];
const system = /(^|\.)(pg_catalog|information_schema|pg_toast)\./;

export default function relations(root, { onNews, signal, report }) {
  const since = h('select', { id: 'since', onchange: () => { refresh().catch(report); compare(); } }, spans.map(([value, text]) => h('option', { value, selected: value === '1 hour ago' }, text)));
  const images = h('input', { type: 'checkbox', id: 'images', onchange: () => draw() });
  const map = h('div', {}, h('p', { class: 'quiet' }, 'Loading…'));
  const search = h('input', { type: 'search', 'aria-label': 'Filter by relation name', placeholder: 'Filter by name', autocomplete: 'off', spellcheck: 'false', oninput: () => { shown = rows; list(); } });
  const catalogs = h('input', { type: 'checkbox', id: 'catalogs', onchange: () => { draw(); list(); } });
  const note = h('p', { class: 'quiet', 'aria-live': 'polite' }, 'Reading the catalogs…');
  const table = h('div', { class: 'scroll sizes' });
  root.append(
    h('section', {}, h('div', { class: 'title' }, h('h1', {}, 'WAL by relation'), h('span', {}, h('label', { for: 'since' }, 'In ', since), ' ',
      h('button', { type: 'button', onclick: () => { update(); now = undefined; compare(); } }, 'Refresh'))),
      h('p', { class: 'choices' }, h('label', {}, images, ' Full-page images only'), h('label', {}, catalogs, ' List system catalogs separately')), map),
    h('section', {}, h('div', { class: 'title' }, h('h2', {}, 'Relation and history sizes'), search), note, table),
  );

  let stats;
  let former = new Map(); // names of the files that no longer exist
  const refresh = async () => {
    const asked = since.value;
    const got = await ask('activity', { from: asked, steps: 60, top: 200 });
    if (signal.aborted || asked !== since.value) return;
    stats = got;
    draw();
  };
  const draw = () => {
    if (!stats) return;
    const listed = stats.relations.map((r) => (!r.relation && former.has(r.name) ? { ...r, name: former.get(r.name) } : r));
    const own = listed.filter((r) => catalogs.checked || !system.test(r.relation ?? r.name));
    const others = listed.filter((r) => !own.includes(r));
    const rest = [{ ...stats.others }, ...own.slice(busiest)];
    walChart(map, stats, [...own.slice(0, busiest).map(named), { ...total(stats, rest), title: 'All others' }, { ...total(stats, others), title: 'System catalogs' }], { images: images.checked });
  };
  const update = () => refresh().then(() => report(null), report);
  update();
  onNews(update);

  // Sizes now and then.
  let all = [];
  let order = 'history';
  let shown = rows;
  let turn = 0;
  let now;
  let then = '';
  const compare = async () => {
    const mine = ++turn;
    try {
      now ??= Promise.all([ask('relations'), ask('usage')]);
      const [current, usage] = await now;
      const main = (await ask('info')).branches.find((b) => b.alias === 'main');
      const young = seconds(main.oldest_time) > Date.now() / 1000 - spans[since.selectedIndex][2]; // then its beginning is what there is to compare with
      const found = young ? null : await ask('lsn', { time: since.value });
      const past = await ask('relations', { lsn: found?.lsn ?? main.oldest_lsn });
      if (mine !== turn || signal.aborted) return;
      then = found?.around[0]?.time ?? main.oldest_time;
      all = join(current, past, usage, former);
      list();
      const files = [...usage.relations, ...stats?.relations ?? []].map((r) => r.name);
      const names = await formerNames(files, current, past, main, signal);
      if (mine !== turn || signal.aborted) return;
      former = names;
      all = join(current, past, usage, former);
      list();
      draw();
    } catch (e) {
      now = undefined;
      if (mine === turn && !signal.aborted) put(note, e.message, h('span', { class: 'problem' }, sentence(e.message)));
    }
  };
  const list = () => {
    const wanted = search.value.trim().toLowerCase();
    const match = all.filter((r) => (wanted ? r.title.toLowerCase().includes(wanted) : catalogs.checked || !system.test(r.title)));
    match.sort((a, b) => (order === 'title' ? (a.title < b.title ? -1 : 1) : (b[order] ?? -Infinity) - (a[order] ?? -Infinity) || (a.title < b.title ? -1 : 1)));
    put(note, [match.length, then, all.length], () => [count(match.length, 'relation'), then && [', compared with ', moment(then)], '.']);
    put(table, [order, then, match.slice(0, shown), match.length], () => {
      const head = (key, text) => h('th', { scope: 'col', 'aria-sort': order === key ? (key === 'title' ? 'ascending' : 'descending') : 'none' }, h('button', { type: 'button', 'data-order': key, onclick: () => { order = key; list(); table.querySelector(`[data-order=${key}]`).focus(); } }, text));
      return [
        h('table', {}, h('thead', {}, h('tr', {}, head('title', 'Relation'), head('size', 'Size'), head('grown', 'Growth'), head('width', 'Bytes per row'), head('history', 'History'))),
          h('tbody', {}, match.slice(0, shown).map((r) => h('tr', {},
            h('th', { scope: 'row' }, r.size ? h('a', { href: `#pages?rel=${encodeURIComponent(r.relation)}` }, breakable(r.title)) : breakable(r.title), r.bloat && h('span', { class: 'tag warn' }, 'bloat')),
            h('td', {}, r.unlogged ? 'unlogged, so not known' : size(r.size)), h('td', {}, !r.unlogged && change(r.grown)), h('td', {}, r.width ? Math.round(r.width).toLocaleString('en') : '', r.bloat && h('span', { class: 'quiet' }, ` was ${Math.round(r.before).toLocaleString('en')}`)), h('td', {}, size(r.history)))))),
        match.length > shown && h('p', {}, h('button', { type: 'button', onclick: () => { shown += 4 * rows; list(); } }, `Show more of ${match.length.toLocaleString('en')}`)),
      ];
    });
  };
  compare();
}

const named = (r) => ({ ...r, title: r.relation || r.name, label: r.relation ? h('a', { href: `#pages?rel=${encodeURIComponent(r.relation)}` }, breakable(r.relation)) : r.name });

// total adds up the series of several relations.
function total(stats, list) {
  const add = (key) => Array.from({ length: stats.steps }, (_, i) => list.reduce((n, r) => n + r[key][i], 0));
  return { bytes: add('bytes'), image_bytes: add('image_bytes') };
}

const change = (n) => (n === undefined ? '' : n === 0 ? '–' : `${n > 0 ? '+' : '−'}${size(Math.abs(n))}`);

// gather adds up the forks of each relation.
function gather(list) {
  const out = new Map();
  for (const r of list) {
    const name = r.relation || r.name.replace(/_(fsm|vm|init)$/, '');
    const have = out.get(name) ?? { relation: name, title: name, file: r.name.replace(/_(fsm|vm|init)$/, ''), kind: r.kind, size: 0, width: 0 };
    have.unlogged ||= r.name.endsWith('_init');
    have.size += r.blocks * pageSize;
    if (r.rows >= 100 && !/_(fsm|vm|init)$/.test(r.name)) have.width = (r.blocks * pageSize) / r.rows;
    out.set(name, have);
  }
  return out;
}

// formerNames names the files that no longer exist. It reads the catalogs as they were just before the latest
// transactions that removed files, until all the given files have a name.
async function formerNames(files, current, past, main, signal) {
  const here = new Set(current.map((r) => r.name));
  const gone = new Map();
  const dropped = new Set();
  const learn = (list) => list.filter((r) => r.relation && !here.has(r.name)).forEach((r) => gone.set(r.name, r));
  const complete = () => files.every((file) => !/^\d/.test(file) || here.has(file) || gone.has(file));
  if (complete()) return gone;
  learn(past);
  try {
    const { transactions } = await ask('changes', { from: main.oldest_lsn }, { signal });
    const drops = (t) => t.events.filter((e) => e.kind === 'drop');
    for (const e of transactions.flatMap(drops)) dropped.add(fullName(e));
    const removals = transactions.filter((t) => t.events.some((e) => ['drop', 'truncate', 'rewrite'].includes(e.kind)));
    for (const t of removals.reverse().sort((a, b) => Math.sign(drops(b).length) - Math.sign(drops(a).length)).slice(0, lookups)) {
      if (complete()) break;
      // DROP DATABASE removes the files before it commits, which only the target of its transaction allows for.
      const { lsn } = await ask('lsn', { xid: t.xid, before: true, branch: 'main' }, { signal });
      learn(await ask('relations', { lsn }, { signal }));
    }
  } catch { /* the remaining files are listed by number */ }
  const existing = new Set(current.map((r) => r.relation));
  const fate = (r) => (existing.has(r.relation) ? 'earlier file' : [r.relation, r.of, r.relation.split('.')[0]].some((name) => dropped.has(name)) ? 'dropped' : 'dropped or renamed');
  return new Map([...gone].map(([file, r]) => [file, `${r.relation} (${fate(r)})`]));
}

// join puts the figures of each relation together. Bloat is born where a table takes a fifth more for each row than it did, and a megabyte more in all.
function join(current, past, usage, former) {
  const old = gather(past);
  const history = new Map(usage.relations.map((u) => [u.name, u.history_bytes]));
  const byFile = new Map([...old.values()].map((r) => [r.file, r]));
  const out = [...gather(current).values()].map((r) => {
    const was = byFile.get(r.file) ?? old.get(r.relation); // a renamed relation keeps its file, and a rewritten one its name
    const grown = r.size - (was?.size ?? 0);
    return { ...r, grown, before: was?.width, history: history.get(r.file) ?? 0, bloat: Boolean(was?.width && r.width > 1.2 * was.width && grown > 1 << 20) };
  });
  const here = new Set(out.map((r) => r.file));
  for (const u of usage.relations) { // dropped or rewritten: only its history is left
    if (!here.has(u.name) && /^\d/.test(u.name)) out.push({ relation: u.name, title: former.get(u.name) ?? `${u.name} (dropped or rewritten)`, size: 0, history: u.history_bytes });
  }
  return out;
}
