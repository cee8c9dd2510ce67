// Overview: a live picture of the servers, the nodes and the shards. The findings and the details follow below it.
import { ask, clock, count, h, put, size, stamp, table } from './dom.js';
import { recentAccidents } from './accidents.js';
import { checks } from './checks.js';
import { agents } from './agents.js';
import { headline } from './headline.js';
import { behind, failingDuties, healthOf, isUp, roleOf, stateOf } from './nodes.js';
import { shardMap } from './shards.js';
import { sign } from './sign.js';
import { topology } from './topology.js';
import { trends } from './trends.js';

const statusPeriod = 3000;
const detailPeriod = 15000; // of the history and the shard map, which are also read when the situation changes

// situation describes what the other answers depend on. When it changes, they are out of date.
const situation = (status) => JSON.stringify([
  status.follow.timeline, Boolean(status.follow.take_over),
  status.nodes.map((n) => [n.name, stateOf(n)]),
  failingDuties(status).some((d) => d.failure.fault),
  status.leases?.some((l) => l.mount?.problem),
  status.managed_primary && [status.managed_primary.holder, status.managed_primary.spares, status.managed_primary.silent_part, status.managed_primary.refusal],
]);

const importState = ({ follow, recoverable }) => JSON.stringify([follow.consistent_lsn, Boolean(recoverable.newest_time)]);

const placement = ({ nodes }) => JSON.stringify(nodes.map((n) => [n.name, n.full_shards, n.joining_shards]));

// whenOutdated returns a function that runs a job if its key has changed, or if a period has passed since it last ran.
function whenOutdated(period, job) {
  let last = { at: -Infinity };
  return async (key) => {
    if (key === last.key && performance.now() - last.at < period) return;
    await job();
    last = { key, at: performance.now() };
  };
}

export default function overview(root, { every, onNews, signal }) {
  let status; // undefined while no node responds
  let history; // the current lineage; null if there is none, 'denied' if the role may not know
  let accidentSummary;

  const verdict = headline();
  const picture = topology(signal);
  const shards = shardMap(signal);
  const charts = trends();
  const failover = agents();
  const nodes = table('Nodes', ['Node', 'Role', 'State', 'Reads', 'Shards', 'Disk free', 'Page store', 'Release'], []);
  const showFindings = () => {
    if (!status) return;
    picture.show(status, doctor.concerned());
    if (history === undefined) return;
    const facts = { status, history, faults: doctor.findings() };
    const last = status.managed_primary?.last_failover;
    verdict.show(facts, [
      { text: doctor.summary(), target: doctor.section },
      { text: last && `Last failover ${stamp(Date.parse(last.time) / 1000)}`, target: failover.section },
      { text: accidentSummary, target: recent },
    ]);
  };
  const doctor = checks(signal, showFindings);
  const accidents = recentAccidents(signal, (open, searched) => {
    accidentSummary = `${count(open, 'possible accident')} as of ${clock(searched)}`;
    showFindings();
  });
  const recent = h('div', { hidden: true }, accidents.section); // until there is a history
  root.classList.add('empty'); // until the first status
  root.append(verdict.section, picture.section, shards.section, charts.section, doctor.section, recent, failover.section,
    h('section', { class: 'nodes' }, h('h2', {}, 'Nodes'), nodes));

  const readHistory = whenOutdated(detailPeriod, async () => {
    try {
      history = (await ask('info')).branches.find((b) => b.alias === 'main') ?? null;
    } catch (e) {
      if (!e.denied) throw e;
      history = 'denied';
    }
    if (history?.newest_time && recent.hidden) {
      recent.hidden = false;
      accidents.refresh();
      onNews(accidents.refresh);
    }
    showFindings();
  });
  const readShards = whenOutdated(detailPeriod, async () => shards.setMap((await ask('shards')).shards ?? []));

  every(statusPeriod, async () => {
    let live;
    try {
      live = await ask('live', { after: charts.lastTime() });
      if (!live.status.follow) throw new Error('the cluster now has several sources; reload the page');
    } catch (e) { // old figures must not look current
      status = undefined;
      doctor.setSituation('no response'); // so that the checks are repeated when the node is back
      root.classList.add('old');
      if (root.classList.contains('empty')) verdict.showNoStatus();
      else verdict.showNoResponse();
      throw e;
    }
    ({ status } = live);
    root.classList.remove('old', 'empty');
    doctor.setSituation(situation(status));
    showFindings();
    shards.setStatus(status);
    charts.add(live.samples);
    failover.show(status);
    showNodes(nodes.querySelector('tbody'), status);
  });

  // These may wait for the object store or for a node, so they do not hold up the status.
  every(500, () => status && history !== 'denied' && readHistory(situation(status) + importState(status)));
  every(500, () => status && readShards(placement(status)));
  every(500, () => status && doctor.refresh());
}

// showNodes lists the nodes that do not respond first.
function showNodes(body, status) {
  const list = status.nodes.toSorted((a, b) => isUp(a) - isUp(b) || a.name.localeCompare(b.name, 'en', { numeric: true }));
  const rows = list.map((n) => {
    const ifUp = (text) => (isUp(n) ? text : '–');
    const shardCount = `${n.full_shards ?? 0}${n.joining_shards ? `, ${n.joining_shards} being copied` : ''}`;
    return [n.name, healthOf(n), roleOf(n), stateOf(n), ifUp(behind(n, status)), shardCount, ifUp(size(n.disk_free_bytes)), ifUp(size(n.store_bytes)), ifUp(n.version)];
  });
  put(body, rows, () => rows.map(([name, health, role, state, ...figures]) => h('tr', {},
    h('th', { scope: 'row' }, name), h('td', {}, role), h('td', {}, sign(health), state), figures.map((text) => h('td', {}, text)))));
}
