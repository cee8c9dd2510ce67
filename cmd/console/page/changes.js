// The parts of the output of "everpage changes" and "everpage undo" that several views show.
import { count, h, linkTo, moment, problem, sentence } from './dom.js';

export const transactionLink = (xid, branch) => `#transaction?xid=${xid}${branch ? `&branch=${branch}` : ''}`;

// selectionFields returns the flags for the "selection" of an incident. The fields beside an episode may select other
// transactions too.
export const selectionFields = ({ episode, xids }) => (episode ? { episode } : { xid: xids.join(',') });

export const selectionLink = (selection, branch) => linkTo('transaction', { ...selectionFields(selection), branch });

// searched names the span of an answer.
export function searched(found, branch) {
  const end = (time, lsn) => (time && !time.startsWith('0001') ? h('span', { title: lsn }, moment(time)) : lsn);
  return [`Searched ${branch ? `lineage ${branch} ` : ''}from `, end(found.from_time, found.from_lsn), ' to ', end(found.to_time, found.to_lsn), '. '];
}

export const identifier = (name) => (/^[a-z_][a-z0-9_]*$/.test(name) ? name : `"${name.replaceAll('"', '""')}"`);

// fullName qualifies a table with its database, as the commands accept it. Either may be missing.
export const fullName = ({ database, table }) => [database && identifier(database), table].filter(Boolean).join('.');

export const nameOf = (x) => h('bdi', {}, fullName(x));

export const counts = (total) => ['inserted', 'updated', 'deleted'].filter((kind) => total[kind] > 0)
  .map((kind) => `${total[kind].toLocaleString('en')} ${kind}`).join(', ') || 'no rows';

export const totalOf = (total) => [nameOf(total), ': ', counts(total)];

const verbs = { create: 'Created', drop: 'Dropped', truncate: 'Truncated', rewrite: 'Rewrote', alter: 'Altered', attach: 'Attached', detach: 'Detached', ddl: 'DDL in' };

export const eventOf = (e) => [verbs[e.kind] ?? e.kind, ' ', e.object && `${e.object} `, nameOf(e),
  e.columns?.length > 0 && ` (${e.columns.map((c) => `${c.kind} column ${c.name}`).join(', ')})`];

// happenings describes the DDL of a transaction. Its named objects replace the events that say less.
export function happenings(t) {
  if (!t.objects?.length) return t.events.map(eventOf);
  const database = t.events.find((e) => e.database)?.database;
  return [...t.objects.map((text) => [h('bdi', {}, text), database && [' in ', nameOf({ database })]]),
    ...t.events.filter((e) => ['truncate', 'rewrite'].includes(e.kind)).map(eventOf)];
}

const routineShown = 3;

// routineOf is one line about the work that recurs.
export const routineOf = ({ routine }) => routine?.length > 0 && h('p', { class: 'quiet routine' }, 'Left out as routine: ',
  h('bdi', {}, routine.slice(0, routineShown).join('; ')), routine.length > routineShown && `; and ${routine.length - routineShown} more`, '.');

// status tells whether a transaction is an undo, or has been undone.
export function status({ state, undoes, undone_by: by }, branch) {
  const label = (text, xids) => xids?.length > 0 && h('div', {}, h('strong', {}, text), xids.length > 5 ? ` ${count(xids.length, 'transaction')}`
    : xids.map((xid) => [' ', h('a', { href: transactionLink(xid, branch) }, `transaction ${xid}`)]));
  return [label('Undo of', undoes), label(state === 'undone' ? 'Undone by' : 'Partly undone by', by)];
}

// lines shows the first few of a list, one on a line, and says how many follow.
export const lines = (list, describe, most) => [list.slice(0, most).map((x) => h('div', {}, describe(x))),
  list.length > most && h('div', { class: 'quiet' }, `and ${(list.length - most).toLocaleString('en')} more`)];

// partial reports whether an answer lacks something. Such an answer must never be read as "no changes".
export const partial = (answer) => answer.incomplete || answer.gaps?.length > 0 || answer.unreadable.length > 0;

// missing tells what an answer lacks.
export const missing = (answer) => partial(answer) && problem(h('p', {}, h('strong', {}, 'This result is incomplete.')),
  (answer.gaps ?? []).map((g) => h('p', {}, `The history from ${g.from_lsn} to ${g.to_lsn} was not searched.`)),
  answer.unreadable.map((u) => h('p', {}, 'Could not read ', nameOf(u), `: ${u.reason}.`)));

export const notes = (answer) => answer.notes.length > 0 && h('ul', { class: 'notes' }, answer.notes.map((note) => h('li', {}, sentence(note))));
