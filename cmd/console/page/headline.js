// The headline of the Overview: the worst finding. The status shows some faults within seconds, and doctor the others.
import { command, count, h, moment, put, quote, seconds, sentence, size, span } from './dom.js';
import { byName, commitsWait, failingDuties, hasQuorum, isFollowed, isPaused, isUp } from './nodes.js';
import { sign } from './sign.js';

const namesShown = 3;

const some = (names) => `${names.slice(0, namesShown).join(', ')}${names.length > namesShown ? ` and ${names.length - namesShown} more` : ''}`;

export function headline() {
  const title = h('div', { 'aria-live': 'polite' }, h('p', { class: 'quiet' }, 'Loading…'));
  const alarms = h('div', { class: 'alarms' });
  const explanation = h('div');
  const reach = h('p', { class: 'window' });
  const say = ({ state, text, detail, line, url }) => {
    put(title, [state, text], () => h('h1', {}, sign(state), text));
    put(explanation, [detail, line, url], () => [
      detail && h('p', {}, sentence(detail)),
      line && command(line),
      url && h('div', { class: 'url' }, command(`psql ${quote(url)}`)),
    ]);
  };
  return {
    section: h('section', { class: 'verdict' }, h('div', { class: 'title' }, title, alarms), explanation, reach),
    showNoResponse: () => say({ state: 'bad', text: 'No response', detail: 'The figures below may be out of date.' }),
    showNoStatus: () => say({ state: 'bad', text: 'The status is not available' }),
    // show takes the status, the current lineage and the faults of doctor. links are buttons that lead to a part of the page.
    show(facts, links) {
      say(worst(facts));
      showReach(reach, facts);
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
function worstFault({ status, history, faults }) {
  const shown = [...ofHistory(history), ...ofPrimary(status), ...ofNodes(status)];
  const seen = faults.flatMap((f) => [f, ...(f.effects ?? [])]).map((f) => f.check);
  const unseen = shown.find((f) => !seen.includes(f.check));
  if (unseen) return unseen;
  const [first] = faults;
  if (!first) return ofDuties(status)[0];
  return shown.find((f) => f.check === first.check) ?? { text: titleOf(first.fault), detail: first.cause };
}

const titleOf = (text) => sentence(text).replace(/\.$/, '');

function worst(facts) {
  const { status, history } = facts;
  const { follow, recoverable } = status;
  if (history === null && follow.state === 'detached') return withoutHistory(status);
  const outage = hasQuorum(status) && ofHolder(status);
  if (outage) return { state: 'bad', ...outage };
  const fault = worstFault({ ...facts, history: history === 'denied' ? null : history });
  if (fault) return { state: 'bad', ...fault };

  if (!recoverable.newest_lsn && !recoverable.error) {
    const done = follow.import_bytes_total ? `${size(follow.import_bytes_done)} of ${size(follow.import_bytes_total)} received` : follow.message;
    return { state: 'wait', text: 'The initial import is in progress', detail: done };
  }
  if (isImported(follow)) return { state: 'wait', text: 'This history was imported', detail: 'New changes are not being recorded.' };
  if (history === 'denied') return { state: 'wait', text: 'Node and replication status', detail: 'Viewing the history requires a certificate with the reader role.' };
  if (history === null) return { state: 'wait', text: 'The node that was asked has not opened the history yet' };
  if (history.unproven.length) return { state: 'wait', text: 'History has no gaps, but part of it cannot be restored', detail: history.unproven.join('; ') };
  if (!status.managed_primary?.holder) return { state: 'good', text: 'History is intact' };
  const { spares, url, failover_suspended: suspended } = status.managed_primary;
  if (spares.length === 0) return { state: 'wait', text: 'The database is running without a spare', url };
  if (suspended) return { state: 'wait', text: 'The database is running, and failover is suspended', url };
  return { state: 'good', text: 'The database is running', url };
}

// ofHolder finds that the server of "everpage primary" is absent or silent. That is the cause of whatever else the nodes report.
function ofHolder(status) {
  const managed = status.managed_primary;
  if (!managed) return undefined;
  const { holder, silent_part: part } = managed;
  if (part) return { text: 'The primary does not respond', detail: `The ${part} on ${holder.name} is silent. ${outlook(managed)}` };
  if (!holder && managed.runs_database) return { text: 'No primary is running', detail: outlook(managed) };
  return undefined;
}

function outlook({ spares, refusal, failover_suspended: suspended }) {
  if (suspended) return 'Failover is suspended.';
  if (refusal) return `A failover would be refused: ${refusal}`;
  return spares.some((spare) => !spare.problem) ? 'A spare is ready to take over.' : 'No spare is ready to take over.';
}

// withoutHistory suggests an attach, unless a node has failed to attach the primary of its settings.
function withoutHistory(status) {
  const finding = { state: 'bad', text: 'There is no history yet' };
  const pending = failingDuties(status).find((d) => d.name === 'attach')?.failure;
  if (pending) return { ...finding, detail: `${pending.effect}: ${pending.cause}` };
  return { ...finding, detail: 'No primary is attached. To attach one, run:', line: 'everpage attach CONNINFO' };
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
function ofNodes(status) {
  const { nodes } = status;
  const { unreachable_shards: unreachableShards } = status.recoverable;
  const down = byName(nodes).filter((n) => !isUp(n));
  if (down.length === 0) return [];
  const replicas = down.reduce((sum, n) => sum + (n.full_shards ?? 0), 0);
  return [{
    check: 'nodes',
    text: down.length === 1 ? `Node ${down[0].name} does not respond` : `${count(down.length, 'node')} do not respond: ${some(down.map((n) => n.name))}`,
    detail: [
      commitsWait(status) && 'commits on the primary are waiting',
      unreachableShards > 0 && `no responding node has ${count(unreachableShards, 'shard')}`,
      !hasQuorum(status) && 'the cluster has no quorum',
      `${count(replicas, 'shard replica')} unreachable`,
    ].filter(Boolean).join('; '),
  }];
}

function ofPrimary(status) {
  const [down] = ofNodes(status);
  if (down && isPaused(status)) return [{ check: 'primary', text: 'The database is paused', detail: `${down.text}; ${down.detail}` }];
  if (isImported(status.follow) || isFollowed(status)) return [];
  const message = status.nodes.find((n) => n.follow_message && !Object.hasOwn(status.feeders ?? {}, n.name))?.follow_message;
  const detail = `${message ? `${sentence(message)} ` : ''}New changes are not being recorded.`;
  return [{ check: 'primary', text: 'WAL is not streaming from the primary', detail }];
}

const ofDuties = (status) => failingDuties(status).map((d) => d.failure).filter((f) => f.fault)
  .map((f) => ({ text: titleOf(f.effect), detail: f.cause }));

function showReach(el, { status, history }) {
  const { oldest_time: from, newest_time: to, pages_lost: lost, unreachable_shards: unreachable } = status.recoverable;
  const intact = history?.holes?.length === 0 && history.damaged.length === 0 && history.unproven.length === 0 && !lost;
  const whole = intact && !unreachable && hasQuorum(status);
  const what = whole ? 'Restorable to any point from ' : 'History extends from ';
  put(el, [from, to, what], () => from && to && [what, moment(from), ' to ', moment(to), h('span', { class: 'quiet' }, ` · ${span(seconds(to) - seconds(from))}`)]);
}
