// The list of candidates: groups of unusual transactions that are still in effect. WAL cannot tell an accident from
// intended work, so they are listed by time, and each leads to its values before its undo.
import { count, h, linkTo, moment, seconds, sentence } from './dom.js';
import { selectionFields, selectionLink, status } from './changes.js';

const inEffect = (incident) => incident.state !== 'undone' && !incident.undoes;

// candidateCount includes the candidates that the output of "everpage changes" omits.
export const candidateCount = (found) => (found.incidents ?? []).filter(inEffect).length + (found.omitted_incidents ?? 0);

// candidates shows the incidents of that output, the latest first. Those that are undone follow the candidates.
export function candidates(found, branch) {
  const incidents = (found.incidents ?? []).toSorted((a, b) => seconds(b.time) - seconds(a.time));
  const open = incidents.filter(inEffect);
  const undone = incidents.filter((i) => i.state === 'undone' && !i.undoes);
  const several = candidateCount(found) > 1;

  const boxes = open.map((i) => h('input', { type: 'checkbox', 'aria-label': `Select: ${i.summary}`, onchange: () => { together.disabled = checked().length < 2; } }));
  const checked = () => open.filter((_, n) => boxes[n].checked).map((i) => selectionFields(i.selection));
  const showTogether = () => location.assign(linkTo('transaction', { xid: checked().map((s) => s.xid), episode: checked().map((s) => s.episode), branch }));
  const together = h('button', { type: 'button', class: 'together', disabled: true, onclick: showTogether }, 'Show the selected together');

  return [
    several && h('p', {}, `${count(candidateCount(found), 'candidate')}, the latest first. Any of them may be intended work. Open one to see its values.`),
    candidateCount(found) === 1 && h('p', {}, 'One candidate. Open it to see its values and its undo.'),
    h('ul', { class: 'faults candidates' },
      open.map((i, n) => h('li', {}, heading(i, branch, several && boxes[n]), remarks(i), neighbors(i))),
      undone.map((i) => h('li', {}, heading(i, branch)))),
    found.omitted_incidents > 0 && h('p', {}, `Not listed: ${count(found.omitted_incidents, 'older and smaller candidate')}. A table or a time narrows the list.`),
    several && h('p', {}, together),
  ];
}

function markOf({ kind, state }) {
  if (state === 'undone' || kind === 'change') return 'other';
  return ['drop', 'truncate'].includes(kind) ? 'loss' : 'many';
}

const heading = (incident, branch, box) => [
  h('h3', {}, box, h('i', { class: `kind ${markOf(incident)}`, 'aria-hidden': 'true' }),
    h('a', { href: selectionLink(incident.selection, branch) }, h('bdi', {}, incident.summary))),
  h('p', { class: 'quiet' }, moment(incident.time), seconds(incident.last_time) - seconds(incident.time) >= 1 && [' to ', moment(incident.last_time)],
    incident.database && [' · database ', h('bdi', {}, incident.database)], ' · ',
    incident.selection.xids?.length === 1 ? `transaction ${incident.selection.xids[0]}` : count(incident.transaction_count, 'transaction')),
  status(incident, branch),
];

// neighbors names the other candidates that wrote one of an incident's tables.
function neighbors(incident) {
  const others = (incident.neighbors ?? []).map((other) => ['the candidate of ', moment(other.time)]);
  if (incident.omitted_neighbors > 0) others.push(count(incident.omitted_neighbors, 'unlisted candidate'));
  return others.length > 0 && h('p', { class: 'neighbors' }, 'Shares a table with ', others.map((other, n) => [n > 0 && ', ', other]),
    '. A later one may continue an earlier one, or repair it.');
}

const remarks = (incident) => incident.note && h('p', { class: 'notes' }, sentence(incident.note));
