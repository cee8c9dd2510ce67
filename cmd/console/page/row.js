// Row: the versions of one row, each with a link to the transaction that made it.
import { act, command, count, h, moment, problem, quote, sentence, table, working } from './dom.js';
import { fullName, identifier, nameOf, notes, searched, transactionLink } from './changes.js';
import { cell, differs } from './rows.js';
import { field, lineageOf, searchForm, spanFields, spanHelp, withinHistory } from './search.js';

const versionsShown = 200;

export default async function row(root, { signal, report, fields }) {
  const key = fields.getAll('key').map(splitCondition);
  const result = h('section', { class: 'rows', 'aria-live': 'polite' });
  root.append(h('h1', {}, 'The history of a row'),
    h('p', { class: 'quiet' }, 'One damaged row leads to the transaction that changed it, and from there to the whole accident.'),
    form(fields, key), result);
  if (!fields.get('table') || key.length === 0) return;

  const mine = new AbortController();
  const stop = AbortSignal.any([signal, mine.signal]);
  result.append(working('Reading the versions on a temporary clone', () => { mine.abort(); result.replaceChildren(); }));
  const conditions = key.map(joinCondition);
  const asked = { table: fields.get('table'), key: conditions, from: fields.get('from'), to: fields.get('to') };
  try {
    const found = await withinHistory({ ...asked, limit: versionsShown + 1 }, (all) => act('row', all, stop), stop); // one more, to compare the oldest with
    const branch = await lineageOf(found, stop);
    result.replaceChildren(h('div', {}, describe(found, conditions, branch)));
  } catch (e) {
    if (stop.aborted) return;
    if (e.denied) report(e);
    result.replaceChildren(problem(h('p', {}, h('strong', {}, 'Could not read the history. '), sentence(e.message))));
  }
}

// splitCondition returns the parts of COLUMN=VALUE. A quoted name may contain an equals sign.
const splitCondition = (text) => text.match(/^((?:"[^"]*")+(?==)|[^=]*)=?(.*)$/s).slice(1);

// joinCondition quotes the column unless it is written as in SQL, so that a condition never looks like a flag.
const joinCondition = ([column, text]) => `${/^(\w+|("[^"]*")+)$/.test(column) ? column : identifier(column)}=${text}`;

function form(fields, key) {
  const pair = ([column, text], i) => h('div', {},
    field('Column', 'column', column, { required: i === 0 }), field('Value', 'value', text));
  const pairs = h('div', { class: 'key' }, (key.length > 0 ? key : [['id', '']]).map(pair));
  const add = () => {
    pairs.append(pair(['', ''], pairs.children.length));
    pairs.lastChild.querySelector('input').focus();
  };
  const read = (data) => {
    const typed = data.getAll('column').map((column, i) => [column.trim(), data.getAll('value')[i]]);
    return { table: data.get('table').trim(), key: typed.filter(([column]) => column).map(joinCondition), from: data.get('from'), to: data.get('to') };
  };
  return searchForm('row', read,
    field('Table', 'table', fields.get('table'), { required: true }), pairs, spanFields(fields, 'start of the history'),
    h('p', {}, h('button', { type: 'submit' }, 'Show the history'), ' ', h('button', { type: 'button', onclick: add }, 'Add a column')),
    h('p', { class: 'quiet' }, 'The columns must identify one row. Write values without quotes. ', spanHelp));
}

function describe(found, conditions, branch) {
  const all = ['everpage row history', ...[fullName(found), ...conditions].map(quote),
    `--from ${found.from_lsn} --to ${found.to_lsn} --branch ${found.branch} -o csv --protect-formulas`];
  return [
    h('h2', {}, h('bdi', {}, conditions.join(', ')), ' in ', nameOf(found)),
    h('p', { class: 'quiet' }, searched(found, branch), found.total > 0 && `${count(found.total, 'version')}, the newest first.`),
    found.total > 0 ? versionTable(found.versions, branch) : h('p', {}, 'No row had this key.'),
    found.total > versionsShown && [h('p', {}, `These are the newest ${versionsShown}. Choose an earlier end, or get all:`), command(all.join(' '))],
    notes(found),
  ];
}

// versionTable shows each version with the values that it replaced. versions has the oldest first.
function versionTable(versions, branch) {
  const columns = [...new Set(versions.flatMap((v) => Object.keys(v.row ?? {})))];
  const rows = versions.map((v, i) => {
    const replaces = i > 0 && ['update', 'rewritten'].includes(v.kind);
    const change = replaces ? { kind: 'update', old: versions[i - 1].row, new: v.row } : { new: v.row };
    const changed = columns.filter((column) => differs(change, column)); // in a wide table they may be out of sight
    return h('tr', { class: v.kind },
      h('th', { scope: 'row' }, v.xid ? h('a', { href: transactionLink(v.xid, branch), 'aria-label': `Transaction ${v.xid}` }, String(v.xid)) : '–'),
      h('td', {}, v.time ? moment(v.time) : '–'),
      h('td', {}, v.kind, [changed.join(', '), v.note].map((text) => text && h('div', { class: 'quiet value' }, text))),
      columns.map((column) => cell(change, column)));
  });
  return table('Versions of the row', ['Transaction', 'Committed', 'Change', ...columns], rows.slice(-versionsShown).reverse());
}
