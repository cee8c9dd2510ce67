// The transactions that stand out: marks on the time line, and a table of the same.
import { askWhole, command, count, h, moment, problem, put, seconds, sentence, stamp, table, working } from './dom.js';
import { happenings, lines, missing, notes, partial, routineOf, searched, status, totalOf, transactionLink } from './changes.js';

const manyRows = 100; // as for "everpage changes"
const markSize = 24; // pixels
const lanes = 4; // of marks above each other
const linesShown = 4; // of the tables or events of one transaction
const periods = [['1 hour ago', 'the last hour', 3600], ['', 'the last 24 hours', 86400], ['7 days ago', 'the last 7 days', 604800], ['all', 'the whole history', Infinity]];
const kinds = { loss: 'DROP or TRUNCATE', many: 'Many rows updated or deleted', other: 'Other DDL, many inserts, or an undo' }; // gravest first

const modified = (t) => t.tables.reduce((n, c) => n + c.updated + c.deleted, 0);
const loses = (e) => (['drop', 'truncate'].includes(e.kind) && !e.object?.endsWith('index')) || e.columns?.some((c) => c.kind === 'drop');
const kindOf = (t) => (t.undoes ? 'other' : t.events.some(loses) ? 'loss' : modified(t) >= manyRows ? 'many' : 'other');
const gravity = (t) => -Object.keys(kinds).indexOf(kindOf(t));
const unusual = (found) => found.transactions.filter((t) => !t.routine);
const sign = (kind) => h('i', { class: `kind ${kind}`, 'aria-hidden': 'true' });

// notable returns the elements "marks" and "section". search fills them for a lineage of "everpage info", and place
// moves the marks when the ends of the line have moved.
export function notable({ signal, report }) {
  const marks = h('nav', { class: 'stand', 'aria-label': 'Marks of the transactions that stand out' });
  const period = h('select', { id: 'period', 'aria-label': 'Period to search', onchange: () => again() },
    periods.map(([value, text]) => h('option', { value, selected: value === '' }, `In ${text}`)));
  const state = h('div', { 'aria-live': 'polite' });
  const list = h('div');
  const crowded = h('li');
  const section = h('section', { class: 'notable' },
    h('div', { class: 'title' }, h('h2', {}, 'Transactions that stand out'), h('span', {}, period, h('button', { type: 'button', onclick: () => again() }, 'Search again'))),
    state, list);

  let shown = []; // { t, mark }
  let ends = [0, 1];
  // The gravest transactions get a place first. One that finds no free lane is in the table only.
  const place = (from = ends[0], to = ends[1]) => {
    ends = [from, to];
    const taken = Array.from({ length: lanes }, () => []);
    const width = marks.clientWidth;
    for (const { t, mark } of [...shown].reverse().sort((a, b) => gravity(b.t) - gravity(a.t) || modified(b.t) - modified(a.t))) {
      const x = width * Math.max(0, Math.min(1, (seconds(t.time) - from) / (to - from)));
      const lane = taken.findIndex((others) => others.every((other) => Math.abs(other - x) >= markSize));
      mark.hidden = lane < 0;
      mark.classList.toggle('lowest', lane === 0);
      taken[lane]?.push(x);
      Object.assign(mark.style, { left: `${x}px`, bottom: `${lane * markSize}px` });
    }
    marks.style.height = `${taken.filter((lane) => lane.length).length * markSize}px`;
    const hidden = shown.filter(({ mark }) => mark.hidden).length;
    crowded.textContent = hidden ? `No room on the line for ${count(hidden, 'mark')}` : '';
  };
  addEventListener('resize', () => place(), { signal });

  const draw = (found, branch) => {
    shown = unusual(found).map((t) => {
      const href = transactionLink(t.xid, branch);
      const light = (on) => () => [mark, row].forEach((el) => el.classList.toggle('lit', on));
      const linked = { onpointerenter: light(true), onpointerleave: light(false), onfocusin: light(true), onfocusout: light(false) };
      const what = [...happenings(t), ...t.tables.map(totalOf)].slice(0, linesShown).map((parts) => h('span', {}, parts).textContent);
      const label = `Transaction ${t.xid} at ${stamp(seconds(t.time))}: ${what.join('; ')}`;
      const mark = h('a', { href, title: label, 'aria-label': label, ...linked }, sign(kindOf(t)));
      const row = h('tr', linked,
        h('th', { scope: 'row' }, sign(kindOf(t)), h('a', { href, 'aria-label': `Transaction ${t.xid}` }, String(t.xid))),
        h('td', {}, moment(t.time)),
        h('td', {}, lines(t.tables, totalOf, linesShown)),
        h('td', {}, lines(happenings(t), (parts) => parts, linesShown), status(t, branch), t.partial && h('div', { class: 'quiet' }, 'It may have done more')));
      return { t, mark, row };
    });
    marks.replaceChildren(...shown.map(({ mark }) => mark));
    return [
      shown.length > 0 && [table('Transactions that stand out', ['Transaction', 'Committed', 'Rows written', 'Events'], shown.map(({ row }) => row).reverse()),
        h('ul', { class: 'kinds' }, Object.entries(kinds).map(([kind, text]) => h('li', {}, sign(kind), text)), crowded)],
      notes(found),
    ];
  };

  let running;
  let on;
  const search = async (branch) => {
    running?.abort();
    const mine = new AbortController();
    const stop = AbortSignal.any([signal, mine.signal]);
    running = mine;
    if (on?.number !== branch.number) clear();
    on = branch;
    const number = branch.alias === 'main' ? '' : branch.number;
    const [value, , length] = periods[period.selectedIndex];
    const from = value && seconds(branch.oldest_time) > Date.now() / 1000 - length ? branch.oldest_lsn : value;
    try {
      const found = await askWhole('changes', { from, branch: number }, { signal: stop });
      if (stop.aborted) return;
      put(state, found, () => summary(found, number));
      put(list, [found.transactions, found.notes, number], () => draw(found, number));
      place();
    } catch (e) {
      if (stop.aborted) return;
      if (e.denied) report(e);
      clear();
      put(state, e.message, problem(h('p', {}, 'Could not search for transactions. ', sentence(e.message))));
    } finally {
      if (running === mine) running = null;
    }
  };
  const clear = () => {
    put(state, 'working', () => working('Searching'));
    put(list, 'none', () => draw({ transactions: [], notes: [] }));
    place();
  };
  const again = () => {
    if (!on) return;
    clear();
    search(on);
  };
  return { marks, section, place, search, busy: () => Boolean(running) };
}

// summary tells what was searched, and how much of what was found is listed.
function summary(found, branch) {
  const total = found.transactions.length + (found.omitted ?? 0);
  const cut = found.omitted > 0 && !found.transactions.some((t) => t.routine); // the limit omits routine first
  return [
    h('p', { class: 'quiet' }, searched(found, branch),
      (total > 0 || !partial(found)) && `${total ? count(total, 'transaction') : 'No transaction'} ran DDL or wrote at least ${manyRows} rows.`,
      cut && ` ${found.transactions.length} of the latest and largest are listed. To list all:`),
    cut && command(`everpage changes --from ${found.from_lsn} --to ${found.to_lsn}${branch ? ` --branch ${branch}` : ''} -o csv --protect-formulas`),
    routineOf(found), missing(found),
  ];
}
