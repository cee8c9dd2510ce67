// The net effect of some transactions, or of their undo: the columns that change, and a few rows before and after.
import { count, h, problem, sentence, table } from './dom.js';
import { fullName, nameOf } from './changes.js';
import { cell } from './rows.js';

const tablesShown = 10; // the totals name the others

export const warnings = ({ net_effect: effect }) => effect?.warnings?.length > 0
  && problem(effect.warnings.map((text) => h('p', {}, h('strong', {}, 'Warning: '), sentence(text))));

// netEffect shows the field net_effect of an answer below a heading.
export function netEffect({ net_effect: effect }, heading) {
  const tables = effect?.tables ?? [];
  return tables.length > 0 && h('div', { class: 'effect' }, heading, tables.slice(0, tablesShown).map(ofTable),
    tables.length > tablesShown && h('p', { class: 'quiet' }, `And ${count(tables.length - tablesShown, 'more table')}.`));
}

function ofTable(effect) {
  const changed = (effect.columns ?? []).map((c, i) => [i > 0 ? ', ' : ' changes in ', h('bdi', {}, c.name), ` (${count(c.rows, 'row')})`]);
  const examples = effect.examples ?? [];
  const rows = examples.map((e) => ({ kind: e.kind, old: { ...e.key, ...e.before }, new: { ...e.key, ...e.after } }));
  const columns = [...new Set(rows.flatMap((r) => Object.keys({ ...r.old, ...r.new })))];
  return [
    h('p', {}, h('strong', {}, nameOf(effect)), changed),
    rows.length > 0 && table(`Examples from ${fullName(effect)}`, ['Example', ...columns],
      rows.map((r) => h('tr', { class: r.kind }, h('th', { scope: 'row', class: 'quiet' }, r.kind), columns.map((column) => cell(r, column))))),
    examples.some((e) => e.clipped) && h('p', { class: 'quiet' }, 'These examples are shortened.'),
  ];
}
