// The headline of the Overview: the worst finding. The status shows some faults within seconds, and doctor the others.
import { command, count, h, moment, put, seconds, sentence, size, span } from './dom.js';
import { byName, isFollowed, isUp } from './nodes.js';
import { sign } from './sign.js';

const namesShown = 3;

const some = (names) => `${names.slice(0, namesShown).join(', ')}${names.length > namesShown ? ` and ${names.length - namesShown} more` : ''}`;

export function headline() {
  const title = h('div', { 'aria-live': 'polite' }, h('p', { class: 'quiet' }, 'Loading…'));
  const alarms = h('div', { class: 'alarms' });
  const explanation = h('div');
  const reach = h('p', { class: 'window' });
  const say = ({ state, text, detail, line }) => {
    put(title, [state, text], () => h('h1', {}, sign(state), text));
    put(explanation, [detail, line], () => [detail && h('p', {}, sentence(detail)), line && command(line)]);
  };
  return {
    section: h('section', { class: 'verdict' }, h('div', { class: 'title' }, title, alarms), explanation, reach),
    showNoResponse: () => say({ state: 'bad', text: 'No response', detail: 'The figures below may be out of date.' }),
    // show takes the current lineage, the faults of doctor, and the texts of buttons that lead to a part of the page.
    show(status, history, faults, links) {
      say(worst(status, history, faults));
      showReach(reach, status.recoverable, history);
      const shown = links.filter((l) => l.text);
      put(alarms, shown.map((l) => l.text),
        () => shown.map((l) => h('button', { type: 'button', onclick: () => l.target.scrollIntoView() }, l.text, ' ↓')));
    },
  };
}

// worstFault chooses between the faults that the status shows, and those of doctor, which come worst first:
//
//   - A fault that doctor has not seen is newer than its result.
//   - Otherwise doctor decides. If the status shows that fault too, its wording is kept, so that the headline stays.
//   - The failures of duties count only while doctor has no result, since it knows which of them are mere effects.
function worstFault(status, history, faults) {
  const shown = [...ofHistory(history), ...ofPrimary(status), ...ofNodes(status)];
  const seen = faults.flatMap((f) => [f, ...(f.effects ?? [])]).map((f) => f.check);
  const unseen = shown.find((f) => !seen.includes(f.check));
  if (unseen) return unseen;
  const [first] = faults;
  if (!first) return ofDuties(status)[0];
  return shown.find((f) => f.check === first.check) ?? { text: titleOf(first.fault), detail: first.cause };
}

const titleOf = (text) => sentence(text).replace(/\.$/, '');

function worst(status, history, faults) {
  const { follow } = status;
  const known = history === 'denied' ? undefined : history;
  if (history === null && follow.state === 'detached') {
    return { state: 'bad', text: 'There is no history yet', detail: 'No primary is attached. To attach one, run:', line: 'everpage attach CONNINFO' };
  }
  const fault = worstFault(status, known, faults);
  if (fault) return { state: 'bad', ...fault };

  if (history === null || (follow.consistent_lsn === '0/0' && ['importing', 'catching up'].includes(follow.state))) {
    const done = follow.import_bytes_total ? `${size(follow.import_bytes_done)} of ${size(follow.import_bytes_total)} received` : follow.message;
    return { state: 'wait', text: 'The initial import is in progress', detail: done };
  }
  if (isImported(follow)) return { state: 'wait', text: 'This history was imported', detail: 'New changes are not being recorded.' };
  if (!known) return { state: 'wait', text: 'Node and replication status', detail: 'Viewing the history requires a certificate with the reader role.' };
  if (known.unproven.length) return { state: 'wait', text: 'History has no gaps, but part of it cannot be restored', detail: known.unproven.join('; ') };
  return { state: 'good', text: 'History is intact' };
}

const isImported = (follow) => follow.kind === 'replay' && follow.state === 'detached';

function ofHistory(history) {
  if (!history) return [];
  const { holes, damaged, losses } = history;
  return [
    losses?.length > 0 && { check: 'replicas', text: 'Some pages are lost', detail: losses.join('; ') },
    holes.length > 0 && { check: 'archive', text: 'History has a gap', detail: holes.join('; ') },
    damaged.length > 0 && {
      check: 'damage', text: 'Some pages cannot be read', detail: `They belong to ${count(damaged.length, 'relation')}: ${some(damaged.map((d) => d.name || d.path))}`,
    },
  ].filter(Boolean);
}

// ofNodes has one finding for all nodes that do not respond, with what follows from that.
function ofNodes({ nodes }) {
  const down = byName(nodes).filter((n) => !isUp(n));
  if (down.length === 0) return [];
  const replicas = down.reduce((sum, n) => sum + (n.full_shards ?? 0), 0);
  const hasQuorum = nodes.filter((n) => n.voter && isUp(n)).length * 2 > nodes.filter((n) => n.voter).length;
  return [{
    check: 'nodes',
    text: down.length === 1 ? `Node ${down[0].name} does not respond` : `${count(down.length, 'node')} do not respond: ${some(down.map((n) => n.name))}`,
    detail: [
      `${nodes.length - down.length} of ${count(nodes.length, 'node')} up`,
      replicas > 0 && `${count(replicas, 'shard replica')} unreachable`,
      !hasQuorum && 'the cluster has no quorum, so no shard can move',
    ].filter(Boolean).join('; '),
  }];
}

function ofPrimary(status) {
  if (isImported(status.follow) || isFollowed(status)) return [];
  const message = status.nodes.find((n) => n.follow_message && !Object.hasOwn(status.feeders ?? {}, n.name))?.follow_message;
  const detail = `${message ? `${sentence(message)} ` : ''}New changes are not being recorded.`;
  return [{ check: 'primary', text: 'WAL is not streaming from the primary', detail }];
}

const ofDuties = ({ nodes }) => nodes.flatMap((n) => n.health?.duties ?? []).map((d) => d.failure).filter((f) => f?.fault)
  .map((f) => ({ text: titleOf(f.effect), detail: f.cause }));

function showReach(el, { oldest_time: from, newest_time: to, pages_lost: lost }, history) {
  const whole = history?.holes?.length === 0 && history.damaged.length === 0 && history.unproven.length === 0 && !lost;
  const what = whole ? 'Restorable to any point from ' : 'History extends from ';
  put(el, [from, to, what], () => from && to && [what, moment(from), ' to ', moment(to), h('span', { class: 'quiet' }, ` · ${span(seconds(to) - seconds(from))}`)]);
}
