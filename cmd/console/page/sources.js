// Sources: all of them at a glance, each with a link to its overview.
import { ask, command, count, h, moment, put, seconds, sentence, size, sourceLink, span, table } from './dom.js';
import { checks } from './checks.js';
import { sign } from './sign.js';

export const live = (x) => x.phase !== 'removed' && x.phase !== 'purging';

export default function sources(root, { every, signal }) {
  const verdict = h('div', { 'aria-live': 'polite' }, h('p', { class: 'quiet' }, 'Loading…'));
  const list = h('div');
  const doctor = checks(signal, () => {}, { source: '' }); // the next list shows its faults
  root.append(h('section', { class: 'verdict' }, verdict), h('section', {}, list), doctor.section);
  every(500, () => list.firstChild && doctor.refresh());
  every(2000, async () => {
    let found;
    try {
      found = (await ask('sources', { source: '' })).sources;
    } catch (e) {
      doctor.setSituation('no response'); // so that the checks are repeated when the node is back
      root.classList.add('old');
      put(verdict, 'old', () => [h('h1', {}, sign('bad'), 'No response'), h('p', {}, 'The figures below may be out of date.')]);
      throw e;
    }
    root.classList.remove('old');
    doctor.setSituation(JSON.stringify(found.map((x) => [x.name, x.state, x.hosts.map((n) => n.condition)])));
    found = found.map((x) => ({ ...x, faults: live(x) ? doctor.findings().filter((f) => concerns(f, x)).map((f) => f.fault) : [] }));
    const all = found.filter(live);
    const bad = all.filter((x) => judge(x) === 'bad').length;
    const streaming = all.filter((x) => x.state === 'streaming').length;
    put(verdict, [all.length, bad, streaming], () => [
      h('h1', {}, sign(bad ? 'bad' : streaming === all.length && streaming ? 'good' : 'wait'),
        bad ? `${bad} of ${count(all.length, 'source')} ${bad === 1 ? 'needs' : 'need'} attention` : `${streaming} of ${count(all.length, 'source')} streaming`),
      h('p', {}, 'Select a source to check its history and its backup.'),
      all.length === 0 && command('everpage attach CONNINFO')]);
    const rows = found.map((x) => [x, cells(x), notes(x)]);
    // The table is redrawn in place, so that it keeps its scroll position.
    if (!list.firstChild) list.append(table('Sources', ['Source', 'State', 'Lag', 'History', 'Retention', 'On the nodes', 'Archive lag', 'Last proof', 'Nodes'], []));
    put(list.querySelector('tbody'), rows.map(([x, ...shown]) => [x.name, x.state, x.primary, x.proof, x.hosts.map((n) => n.node), x.lead, shown]), () => rows.map(row));
  });
}

// A fault without a source is about the whole cluster.
const concerns = (fault, x) => !fault.source || fault.source === x.name || fault.effects?.some((e) => e.source === x.name);

function judge(x) {
  if (!live(x)) return 'wait';
  if (x.faults.length > 0 || x.proof?.failed || x.missing_replicas > 0 || x.hosts.some((n) => ['stopped', 'silent'].includes(n.condition) || n.state === 'stopped')) return 'bad';
  if (x.state === 'streaming') return 'good';
  return ['importing', 'catching up', 'connecting'].includes(x.state) ? 'wait' : 'bad';
}

const known = (figure, show) => (figure == null ? '–' : show(figure));

const cells = (x) => [
  known(x.lag_bytes, (bytes) => (bytes ? size(bytes) : 'none')),
  known(x.oldest_time, (from) => span(seconds(x.newest_time) - seconds(from))),
  x.retention,
  known(x.local_bytes, (bytes) => size(bytes + x.spool_bytes)),
  known(x.archive_lag_seconds, (late) => (late >= 1 ? span(late) : 'none')),
];

function notes(x) {
  if (x.phase === 'purging') return ['its data is being deleted'];
  if (x.phase === 'removed') return [`its data is deleted in ${count(x.removed_hours, 'hour')}`];
  const ofHost = (n) => ({ stopped: `stopped on ${n.node}: ${n.message}`, starting: `starting on ${n.node}`, silent: `no response from ${n.node}` })[n.condition]
    ?? (n.state === 'stopped' && n.message !== x.message && `node ${n.node} receives no WAL: ${n.message}`);
  return [x.message, ...x.hosts.map(ofHost), x.missing_replicas > 0 && `${count(x.missing_replicas, 'shard replica')} missing`, x.faults[0]].filter(Boolean);
}

const row = ([x, figures, remarks]) => h('tr', {},
  h('th', { scope: 'row' }, live(x) ? h('a', { href: sourceLink(x.name, 'overview') }, x.name) : x.name),
  h('td', { class: 'note' }, sign(judge(x)), x.state,
    x.primary && h('p', { class: 'quiet' }, x.primary, x.major ? `, PostgreSQL ${x.major}` : ''), remarks.map((text) => h('p', {}, sentence(text)))),
  figures.map((text) => h('td', {}, text)),
  h('td', {}, !x.proof ? 'never' : x.proof.failed ? [sign('bad'), 'failed'] : moment(x.proof.began)),
  h('td', {}, x.hosts.map((n) => h('div', {}, n.node, n.node === x.lead && x.hosts.length > 1 && h('span', { class: 'tag' }, 'lead')))));
