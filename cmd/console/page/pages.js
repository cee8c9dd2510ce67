// Pages: every version of a page as a picture of its 8 KiB, with what each WAL record changed.
import { ask, breakable, bytes, count, h, linkTo, moment, put, s, sentence, size } from './dom.js';

const pageSize = 8192;
const wide = 128; // bytes in a row of the picture
const shown = 60; // relations at once
const most = 500; // versions
const states = ['unused', 'normal', 'redirect', 'dead'];
const recordNames = { import: 'Base backup', unchanged: 'Unchanged' };
const xmaxIsMulti = 0x1000; // in t_infomask

export default function pages(root, { every, signal, fields, report }) {
  const at = fields.get('lsn') || '';
  const branch = fields.get('branch') || '';
  const field = h('input', { id: 'relation', type: 'search', autocomplete: 'off', spellcheck: 'false', placeholder: 'orders', oninput: () => list() });
  const found = h('ul', { class: 'relations' });
  const page = h('div', { class: 'page' }, h('p', { class: 'quiet' }, 'Choose a relation to see each version of a page and what each WAL record changed.'));
  root.append(
    h('h1', {}, 'Page history'),
    at && h('p', {}, 'Up to ', h('strong', { class: 'lsn' }, at), branch && ` on lineage ${branch}`, '. ', h('a', { href: '#pages' }, 'Show up to the latest LSN')),
    h('div', { class: 'split' }, h('section', { class: 'choice' }, h('label', { for: 'relation' }, 'Relation'), field, found), page),
  );

  let relations = [];
  let opened;
  const user = (r) => r.relation && !/(^|\.)(pg_catalog|information_schema|pg_toast)\./.test(r.relation);
  const load = async () => {
    relations = (await ask('relations', { lsn: at, branch })).filter((r) => r.blocks > 0).map((r) => ({ ...r, title: title(r) }));
    relations.sort((a, b) => user(b) - user(a) || (a.title < b.title ? -1 : 1));
    list();
  };
  const list = () => {
    const wanted = field.value.trim().toLowerCase();
    const match = relations.filter((r) => (wanted ? r.title.toLowerCase().includes(wanted) : true));
    put(found, match.slice(0, shown).map((r) => r.name).concat(match.length), () => [
      match.slice(0, shown).map((r) => h('li', {}, h('button', { type: 'button', 'data-name': r.name, 'aria-pressed': String(r === opened), onclick: () => open(r, 0) },
        h('span', {}, breakable(r.title)), h('span', { class: 'quiet' }, size(r.blocks * pageSize))))),
      match.length > shown && h('li', { class: 'quiet' }, `and ${(match.length - shown).toLocaleString('en')} more: type part of a name to filter`),
      !match.length && h('li', { class: 'quiet' }, 'No non-empty relation matches this name.'),
    ]);
  };
  load().then(() => {
    const name = fields.get('rel');
    const asked = relations.find((r) => (name ? [addressOf(r), r.name].includes(name) : user(r)));
    if (asked) read(asked, Number(fields.get('block')) || 0);
    else if (name) page.replaceChildren(h('p', { class: 'problem', role: 'alert' }, h('bdi', {}, name), ' has no pages at this position. It is empty, unlogged, or does not exist.'));
  }, report);

  const open = (r, block) => {
    history.pushState(null, '', linkTo('pages', { rel: addressOf(r), block, lsn: at, branch }));
    read(r, block);
  };
  let turn = 0;
  const read = async (r, block) => {
    const mine = ++turn;
    opened = r;
    for (const b of found.querySelectorAll('button')) b.setAttribute('aria-pressed', String(b.dataset.name === r.name));
    try {
      const versions = (await ask('versions', { rel: r.name, block, lsn: at, branch, limit: most })).reverse();
      if (mine === turn && !signal.aborted) browse(page, r, block, branch, versions, open, report);
    } catch (e) {
      if (mine === turn && !signal.aborted) page.replaceChildren(steps(r, block, open), h('p', { class: 'problem', role: 'alert' }, sentence(e.message)));
    }
  };
}

const forkOf = (r) => r.name.match(/_(fsm|vm|init)$/)?.[1];

// addressOf names a main fork by its relation, and any other by its file.
const addressOf = (r) => (r.relation && !forkOf(r) ? r.relation : r.name);

function title(r) {
  const fork = forkOf(r);
  return (r.relation || r.name) + (fork && r.relation ? ` (${{ fsm: 'free space map', vm: 'visibility map', init: 'init fork' }[fork]})` : '');
}

function steps(r, block, open) {
  const go = (to) => open(r, Math.min(Math.max(0, Number(to) || 0), r.blocks - 1));
  return h('div', { class: 'steps' }, h('h2', {}, breakable(r.title)),
    h('label', {}, 'Block ', h('input', { type: 'number', min: 0, max: r.blocks - 1, value: block, onchange: (e) => go(e.target.value) }), h('span', { class: 'quiet' }, ` of ${r.blocks.toLocaleString('en')}`)));
}

// browse steps through the versions of a page, oldest first.
function browse(el, r, block, branch, versions, open, report) {
  const slider = h('input', { type: 'range', min: 0, max: versions.length - 1, value: versions.length - 1, 'aria-label': 'Version', oninput: () => show() });
  const step = (by) => { slider.value = Number(slider.value) + by; show(); };
  const older = h('button', { type: 'button', onclick: () => step(-1) }, '← Older');
  const newer = h('button', { type: 'button', onclick: () => step(1) }, 'Newer →');
  const about = h('div', { class: 'about', 'aria-live': 'polite' });
  const picture = h('div', { class: 'picture' });
  const items = h('div', { class: 'scroll items' });
  el.replaceChildren(steps(r, block, open), h('div', { class: 'versions' }, older, slider, newer), about,
    picture, h('ul', { class: 'legend' }, ['header', 'pointers', 'tuple', 'ended', 'free', 'changed'].map((k) => h('li', { class: k }, { header: 'Header', pointers: 'Line pointers', tuple: 'Tuples', ended: 'Updated or deleted', free: 'Free', changed: 'Changed by this record' }[k]))), items);

  const seen = new Map();
  const version = (i) => {
    const at = versions[i].lsn;
    if (!seen.has(at)) {
      const which = { rel: r.name, block, lsn: at, branch };
      const all = Promise.all([ask('page', which), bytes('bytes', which)]);
      seen.set(at, all);
      all.catch(() => seen.delete(at));
    }
    return seen.get(at);
  };
  let turn = 0;
  const show = async () => {
    const mine = ++turn;
    const i = Number(slider.value);
    older.disabled = i === 0;
    newer.disabled = i === versions.length - 1;
    try {
      const [[page, now], before] = await Promise.all([version(i), i > 0 ? version(i - 1) : null]);
      if (mine !== turn) return;
      const changes = before ? differences(before[1], now) : [];
      const changed = changes.reduce((n, [from, to]) => n + to - from, 0);
      const when = commitOf(versions[i]);
      about.replaceChildren(
        h('p', {}, h('strong', {}, recordNames[versions[i].record] || versions[i].record), h('span', { class: 'lsn' }, ` ${versions[i].lsn}`), h('span', { class: 'quiet' }, when)),
        h('p', { class: 'quiet' }, `Version ${i + 1} of ${versions.length === most ? `the newest ${most}` : versions.length}. `, before ? `${count(changed, 'byte')} changed. ` : versions.length === most ? '' : 'This is the oldest retained version. ',
          summaryOf(page)));
      picture.replaceChildren(draw(page, changes));
      items.replaceChildren(table(page, changes));
      items.scrollTop = Math.max(0, (items.querySelector('.touched')?.offsetTop ?? 0) - 80);
      report(null);
    } catch (e) {
      report(e);
    }
  };
  show();
}

// commitOf tells which transaction wrote a version. An image does not record that.
function commitOf({ earlier, xid, time }) {
  if (earlier) return ' or earlier';
  return xid > 0 && [` by transaction ${xid}`, time && [', committed at ', moment(time)]];
}

function summaryOf(page) {
  if (page.new) return 'The page is empty.';
  if (page.metapage) return `This is the metapage of a ${page.metapage.access_method} index.`;
  return `${count(page.items.length, 'line pointer')}, ${size(page.upper - page.lower)} free.`;
}

// differences are the ranges of bytes that differ, joined where fewer than four bytes lie between.
function differences(a, b) {
  const out = [];
  for (let i = 0; i < pageSize; i++) {
    if (a[i] === b[i]) continue;
    if (out.length && i - out.at(-1)[1] < 4) out.at(-1)[1] = i + 1;
    else out.push([i, i + 1]);
  }
  return out;
}

// strips cuts a range of bytes into the rows of the picture.
function strips(from, to, props) {
  const out = [];
  for (let i = from; i < to;) {
    const end = Math.min(to, (Math.floor(i / wide) + 1) * wide);
    out.push(s('rect', { x: i % wide, y: Math.floor(i / wide), width: end - i, height: 1, ...props }));
    i = end;
  }
  return out;
}

// A row's t_xmax is also set when the row was only locked, or when its change was rolled back.
const ended = (tuple) => ['updated', 'deleted'].includes(tuple?.state);
const xmax = (tuple) => (tuple.t_infomask & xmaxIsMulti ? `multixact ${tuple.t_xmax}` : tuple.t_xmax);
const endedBy = (tuple) => (ended(tuple) ? xmax(tuple) : '');
const lockedBy = (tuple) => (tuple?.state === 'locked' ? xmax(tuple) : '');

function draw(page, changes) {
  const stored = page.items.filter((i) => i.lp_len > 0).sort((a, b) => a.lp_off - b.lp_off);
  const label = page.new ? 'An empty page' : `The page: ${stored.length} tuples between byte ${page.upper} and ${page.special}, free from byte ${page.lower}`;
  return s('svg', { viewBox: `0 0 ${wide} ${pageSize / wide}`, preserveAspectRatio: 'none', role: 'img', 'aria-label': label },
    !page.new && [
      strips(0, 24, { class: 'header' }), strips(24, page.lower, { class: page.metapage ? 'header' : 'pointers' }),
      stored.map((i, n) => strips(i.lp_off, i.lp_off + i.lp_len, { class: `tuple${n % 2 ? ' odd' : ''}${ended(i.tuple) ? ' ended' : ''}` })),
      strips(page.special, pageSize, { class: 'header' }),
    ],
    changes.map(([from, to]) => strips(from, to, { class: 'changed' })));
}

const fieldTable = ({ fields }) => h('table', {}, h('tbody', {},
  fields.map(({ name, value }) => h('tr', {}, h('th', { scope: 'row' }, name), h('td', {}, String(value))))));

function table(page, changes) {
  if (page.metapage) return fieldTable(page.metapage);
  const touched = (i) => changes.some(([from, to]) => (from < i.lp_off + i.lp_len && to > i.lp_off) || (from < 24 + 4 * i.lp && to > 20 + 4 * i.lp));
  if (!page.items.length) return h('p', { class: 'quiet' }, 'The page has no line pointers.');
  return h('table', {}, h('thead', {}, h('tr', {}, ['Pointer', 'State', 'Offset', 'Length', 'Inserted by', 'Updated or deleted by', 'Next version', 'Locked by'].map((t) => h('th', { scope: 'col' }, t)))),
    h('tbody', {}, page.items.map((i) => h('tr', { class: touched(i) ? 'touched' : '' },
      h('th', { scope: 'row' }, String(i.lp), touched(i) && h('span', { class: 'tag' }, 'changed')),
      [states[i.lp_flags], i.lp_off, i.lp_len, i.tuple?.t_xmin ?? '', endedBy(i.tuple), i.tuple?.state === 'updated' ? i.tuple.t_ctid : '', lockedBy(i.tuple)].map((v) => h('td', {}, String(v)))))));
}
