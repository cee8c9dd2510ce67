// Changed rows as tables, with old and new values.
import { count, h, invisible, spell, table } from './dom.js';
import { counts, fullName, nameOf } from './changes.js';

const valueLength = 200; // characters that are shown until the whole value is asked for

// value shows a column's text, or NULL. Text is quoted if it could be taken for NULL, or if its ends cannot be seen.
export function value(text) {
  if (text === null) return h('span', { class: 'value' }, h('span', { class: 'null' }, 'NULL'));
  const edge = /^(null)?$|^["\s]|\s$/i.test(text) && '"';
  const marked = (part) => part.split(invisible).map((piece, i) => (i % 2 ? h('span', { class: 'escape' }, spell(piece)) : piece));
  const whole = () => h('span', { class: 'value' }, edge, marked(text), edge);
  if (text.length <= valueLength) return whole();
  const cut = h('span', { class: 'value' }, edge, marked(text.slice(0, valueLength).replace(/[\uD800-\uDBFF]$/, '')), '…',
    h('button', { type: 'button', onclick: () => cut.replaceWith(whole()) }, 'Show all'));
  return cut;
}

// A column that the transaction added or dropped is in only one of a row's versions.
const get = (version, column) => (version && Object.hasOwn(version, column) ? version[column] : undefined);
export const differs = (row, column) => row.kind === 'update' && get(row.old, column) !== get(row.new, column);

// cell shows one column of a change { kind, old, new }.
export function cell(row, column) {
  const [before, after] = [get(row.old, column), get(row.new, column)];
  if (row.kind !== 'update') return h('td', {}, (before !== undefined && value(before)) || (after !== undefined && value(after)));
  if (before === after) return h('td', {}, before !== undefined && value(before));
  return h('td', {}, before !== undefined && h('del', { title: 'Old value' }, value(before)), after !== undefined && h('ins', { title: 'New value' }, value(after)));
}

// rowTables shows the rows of "everpage changes --xid", table by table.
export function rowTables(found) {
  const byTable = Map.groupBy(found.rows, fullName);
  return found.tables.filter((total) => byTable.has(fullName(total))).map((total) => {
    const rows = byTable.get(fullName(total));
    const all = total.inserted + total.updated + total.deleted;
    const columns = [...new Set(rows.flatMap((r) => [...Object.keys(r.old ?? {}), ...Object.keys(r.new ?? {})]))];
    const changed = columns.filter((column) => rows.some((r) => differs(r, column)));
    return [
      h('h3', {}, nameOf(total)),
      h('p', { class: 'quiet' }, `${counts(total)}. `, rows.length < all && `Showing the first ${rows.length.toLocaleString('en')} of ${count(all, 'row')}. `,
        changed.length > 0 && [rows.length < all ? 'Changed in these: ' : 'Changed: ', changed.map((column, i) => [i > 0 && ', ', h('bdi', {}, column)]), '.']),
      table(`Rows of ${fullName(total)}`, ['', ...columns.map((column) => h(changed.includes(column) ? 'strong' : 'span', {}, column))],
        rows.map((r) => h('tr', { class: r.kind }, h('th', { scope: 'row', class: 'quiet' }, r.kind), columns.map((column) => cell(r, column))))),
    ];
  });
}
