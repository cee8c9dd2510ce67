// The picture of the Overview: the servers on the left, the nodes as the tree along which WAL flows, and the object store.
// The cards are elements at computed positions, and one SVG behind them has the arrows.
import { count, h, put, s, size } from './dom.js';
import { behind, byName, commitsWait, failingDuties, hasQuorum, healthOf, isFollowed, isPaused, isUp, roleOf, stateOf, streamsFromPrimary } from './nodes.js';
import { sign } from './sign.js';

// The dimensions, in pixels.
const leastWidth = 960;
const leastHeight = 250;
const sideWidth = 250; // of the servers
const storeWidth = 200;
const arrowWidth = 56; // between those and the cluster's frame
const padding = 12;
const captionHeight = 22;
const middle = (leastHeight + captionHeight) / 2 - 2; // of the nodes
const leastRow = 35;
const roomyRow = 60; // from which a node's card has a third line
const primaryHeight = 114;
const serverHeight = 56;
const storeHeight = 88;

const serversShown = 2; // below the primary
const nameLength = 27; // of a mount, in characters

export function topology(signal) {
  const scroller = h('div', { class: 'topology', tabindex: 0, role: 'region', 'aria-label': 'Servers, nodes and object store' });
  let status;
  let findings = []; // the checks of doctor that have found something
  const draw = () => {
    if (!status) return;
    const width = Math.max(leastWidth, scroller.clientWidth);
    const model = { servers: serversOf(status), tree: treeOf(status), store: storeOf(status, findings), name: status.cluster };
    put(scroller, [width, model], () => picture(model, width));
  };
  addEventListener('resize', draw, { signal });
  return {
    section: h('section', { class: 'glance' }, scroller),
    show(now, checks) {
      status = now;
      findings = checks;
      draw();
    },
  };
}

// A card is { state, title, tag, lines, share, footer }. A line is a text, or { text, full } if it is shortened. share is the
// fraction of a server's pages that it has locally.

// serversOf returns the card of the followed server, those of the other mounted ones, and the number of other mounts.
function serversOf(status) {
  const { follow, leases = [] } = status;
  const mounts = leases.filter((l) => l.mount).map((l) => ({ ...l.mount, holder: l.holder }));
  const primaries = mounts.filter((m) => m.role === 'primary');
  const followed = follow.standby ? undefined : primaries.find((m) => !m.superseded && (!m.timeline || m.timeline === follow.timeline));
  const others = mounts.filter((m) => m !== followed && ['primary', 'standby'].includes(m.role));
  const title = (m) => {
    if (m.role === 'standby') return 'Replica';
    return m.superseded || m.timeline < follow.timeline ? 'Former primary' : 'Primary, not followed';
  };
  const state = (m) => {
    if (m.problem || m.mismatch) return 'bad';
    return m.role === 'standby' ? 'good' : 'wait';
  };
  const mounted = others.map((m) => ({ state: state(m), title: title(m), lines: [ending(m.holder)], share: m.local_share, mounted: true }));
  return {
    primary: primaryCard(status, followed, !follow.standby && primaries.length === 0),
    others: [...spareCards(status.managed_primary), ...mounted],
    copies: mounts.length - others.length - (followed ? 1 : 0),
  };
}

// An agent's name is MACHINE:DIRECTORY.
const machineOf = (agent) => agent.name.split(':')[0];
const directoryOf = (agent) => agent.name.slice(machineOf(agent).length + 1);

// spareCards returns one card for all spares, if "everpage primary" is in use.
function spareCards(managed) {
  if (!managed) return [];
  const { spares } = managed;
  if (spares.length === 0) return [{ state: 'none', title: 'No spare', lines: ['A failure stops the database'] }];
  const ready = spares.filter((c) => !c.problem);
  return [{
    state: ready.length === spares.length ? 'good' : 'bad',
    title: spares.length === 1 ? 'Spare' : `${spares.length} spares`,
    tag: ready.length === spares.length ? 'ready' : `${ready.length} ready`,
    lines: [spares.map(machineOf).join(', '), spares.length === 1 && ending(directoryOf(spares[0]))],
  }];
}

// ending keeps the end of a mount's name, where it differs from those of others.
function ending(holder = '') {
  const characters = [...holder];
  return { text: characters.length > nameLength ? `…${characters.slice(1 - nameLength).join('')}` : holder, full: holder };
}

// age is a short form of span.
function age(seconds) {
  if (seconds < 120) return `${Math.round(seconds)} s`;
  return seconds < 7200 ? `${Math.round(seconds / 60)} min` : `${Math.round(seconds / 3600)} h`;
}

// primaryCard describes the followed server. isWhole says that it is known to be on a plain directory.
function primaryCard(status, mount, isWhole) {
  const { follow } = status;
  const streams = isFollowed(status);
  const { holder, silent_part: silent, runs_database: isManaged } = status.managed_primary ?? {};
  if (isManaged && !holder) return { state: 'bad', title: 'No primary', lines: ['No agent has the primary lock'] };
  const trouble = (isPaused(status) && 'paused') || (silent && 'not responding') || (!streams && 'not streaming') || (commitsWait(status) && 'commits wait') || ((mount?.problem || mount?.mismatch) && 'failing');
  if (follow.state === 'detached' && !streams) return { state: 'none', title: 'No primary', lines: ['None is attached'] };
  const release = follow.major && `PostgreSQL ${follow.major}${follow.timeline ? `, timeline ${follow.timeline}` : ''}`;
  const card = {
    state: trouble ? 'bad' : 'good',
    title: follow.standby ? 'Standby' : 'Primary',
    tag: trouble,
    lines: isManaged ? [`${machineOf(holder)} · ${holder.address}`, ending(directoryOf(holder)), release] : [follow.primary, release, mount && ending(mount.holder)],
  };
  if (mount?.limit_bytes && mount.usage) {
    const database = size(mount.usage.page_bytes + mount.usage.unlogged_bytes + mount.remote_bytes);
    return { ...card, mounted: true, share: mount.local_share, footer: `${database} on a disk of ${size(mount.limit_bytes)}` };
  }
  if (mount) return { ...card, mounted: true, share: mount.local_share };
  return isWhole ? { ...card, share: 1 } : card;
}

// treeOf places each node below its feeder. A node has the column of its depth, and spans the rows of the nodes that it
// feeds. While nodes change feeders, the status may show a cycle, which is cut at its first node.
function treeOf(status) {
  const nodes = byName(status.nodes);
  const feeders = new Map(Object.entries(status.feeders ?? {}));
  const placed = new Map();
  let rows = 0;
  const place = (node, depth, feeder) => {
    const entry = { ...nodeCard(node, status), depth, feeder, first: rows, direct: streamsFromPrimary(node, status) };
    placed.set(node.name, entry);
    for (const fed of nodes) {
      if (feeders.get(fed.name) === node.name && !placed.has(fed.name)) place(fed, depth + 1, node.name);
    }
    rows = Math.max(rows, entry.first + 1);
    entry.last = rows - 1;
  };
  const isRoot = (node) => !nodes.some((other) => other.name === feeders.get(node.name));
  for (const node of [...nodes.filter(isRoot), ...nodes]) {
    if (!placed.has(node.name)) place(node, 0);
  }
  return { rows, nodes: [...placed.values()], up: nodes.filter(isUp).length };
}

function nodeCard(node, status) {
  const shards = count(node.full_shards ?? 0, 'shard');
  const card = { state: healthOf(node), responds: isUp(node), title: node.name, tag: roleOf(node) };
  if (!isUp(node)) return { ...card, lines: [`${stateOf(node)} · ${shards}`] };
  const streams = stateOf(node) === 'streaming';
  return {
    ...card,
    lines: [`${streams ? behind(node, status) : stateOf(node)} · ${shards}`],
    extra: [node.zone, `${size(node.store_bytes)} stored`, `${size(node.disk_free_bytes)} free`].filter(Boolean).join(' · '),
  };
}

function storeOf(status, findings) {
  const store = status.object_store;
  const health = status.nodes.map((n) => n.health?.store).filter(Boolean);
  if (!store && health.length === 0) return { state: 'none', title: 'Object store', lines: ['Not configured'] };
  const isOfBackup = (check) => check === 'object store' || check === 'lag';
  const stalled = !hasQuorum(status) || health.some((x) => x.stalls?.some((stall) => stall.overdue))
    || failingDuties(status).some((d) => d.failure.fault && isOfBackup(d.failure.check));
  const doubtful = findings.some(isOfBackup);
  const lag = (seconds) => {
    if (seconds === undefined) return 'not known';
    return seconds >= 1 ? `${age(seconds)} behind` : 'up to date';
  };
  return {
    state: (stalled && 'bad') || (doubtful && 'wait') || 'good',
    title: 'Object store',
    tag: stalled && 'stalled',
    lines: [
      `WAL: ${lag(hasQuorum(status) ? store?.archive_lag_seconds : undefined)}`,
      `Pages: ${lag(store?.backup_lag_seconds)}`,
      doubtful ? 'See the findings below' : store?.page_bytes > 0 && `${size(store.page_bytes)} of pages`,
    ],
  };
}

// picture returns the element for a model. A box is { x, y, width, height }.
function picture({ servers, tree, store, name }, width) {
  const height = Math.max(leastHeight, captionHeight + tree.rows * leastRow + 4);
  const frame = { x: sideWidth + arrowWidth, y: 1, width: width - sideWidth - storeWidth - 2 * arrowWidth, height: height - 2 };
  const primary = { x: 0, y: 1, width: sideWidth, height: primaryHeight };
  const storeBox = { x: width - storeWidth, y: middle - storeHeight / 2, width: storeWidth, height: storeHeight };
  const boxes = layOut(tree, frame);
  const hidden = Math.max(0, servers.others.length - serversShown) + servers.copies;
  const others = servers.others.slice(0, serversShown)
    .map((c, i) => [c, { x: 0, y: primaryHeight + 6 + i * (serverHeight + 4), width: sideWidth, height: serverHeight }]);
  if (others.length === 0 && hidden === 0) primary.y = middle - primaryHeight / 2;

  const edges = s('svg', { class: 'edges', width, height, 'aria-hidden': 'true' },
    s('rect', { ...frame, rx: 8 }),
    s('text', { class: 'caption', x: frame.x + padding, y: 16 }, `Cluster ${name}: ${tree.up} of ${count(tree.nodes.length, 'node')} up`),
    tree.nodes.map((n) => {
      if (n.feeder) return arrow(rightOf(boxes.get(n.feeder)), leftOf(boxes.get(n.title)));
      return n.direct && arrow(rightOf(primary), leftOf(boxes.get(n.title)));
    }),
    tree.nodes.some((n) => n.direct) && s('text', { x: sideWidth + 16, y: rightOf(primary).y - 6 }, 'WAL'),
    servers.primary.mounted && pageArrow(frame, primary, primary.y + primary.height - 14),
    others.map(([c, box]) => c.mounted && pageArrow(frame, box, box.y + box.height / 2)),
    store.state !== 'none' && [
      arrow({ x: frame.x + frame.width, y: leftOf(storeBox).y }, leftOf(storeBox)),
      s('text', { x: storeBox.x - arrowWidth / 2, y: leftOf(storeBox).y - 6 }, 'backup'),
    ]);
  return h('div', { style: { height: `${height}px` } }, edges,
    card(servers.primary, primary, 'primary'),
    others.map(([c, box]) => card(c, box, 'server')),
    hidden > 0 && h('p', { class: 'more quiet', style: { top: `${primaryHeight + 4 + others.length * (serverHeight + 4)}px` } }, `and ${count(hidden, 'other mount')}`),
    tree.nodes.map((n) => nodeElement(n, boxes.get(n.title))),
    card(store, storeBox, 'store'));
}

// layOut returns the box of each node, by its name.
function layOut(tree, frame) {
  const columns = Math.max(...tree.nodes.map((n) => n.depth)) + 1;
  const gap = 24;
  const inner = frame.width - 2 * padding - gap;
  const column = Math.min(inner / columns, 400) + gap / columns;
  const left = frame.x + padding + (inner + gap - column * columns) / 2 + gap;
  const row = (frame.height - captionHeight) / tree.rows;
  const height = Math.min(row - (row < roomyRow ? 3 : 8), 68);
  return new Map(tree.nodes.map((n) => [n.title, {
    x: left + n.depth * column, y: frame.y + captionHeight + ((n.first + n.last + 1) / 2) * row - height / 2 - 2, width: column - gap, height,
  }]));
}

const leftOf = (box) => ({ x: box.x, y: box.y + box.height / 2 });
const rightOf = (box) => ({ x: box.x + box.width, y: box.y + box.height / 2 });

// arrow leaves and arrives horizontally. It bends shortly before its end.
function arrow(from, to, kind) {
  const direction = Math.sign(to.x - from.x);
  const base = to.x - 6 * direction;
  const bend = to.x - 15 * direction;
  return [
    s('path', { class: kind, d: `M${from.x} ${from.y}H${bend}V${to.y}H${base}` }),
    s('polygon', { points: `${to.x},${to.y} ${base},${to.y - 4} ${base},${to.y + 4}` }),
  ];
}

const pageArrow = (frame, server, y) => [
  arrow({ x: frame.x, y }, { x: server.x + server.width, y }, 'pages'),
  s('text', { x: frame.x - arrowWidth / 2 + 3, y: y - 5 }, 'pages'),
];

function nodeElement(n, box) {
  const roomy = box.height >= roomyRow - 8;
  const el = card({ ...n, lines: roomy ? [...n.lines, n.extra] : n.lines }, box, box.height < 40 ? 'node compact' : 'node');
  el.classList.toggle('responds', n.responds);
  if (n.feeder || n.direct) el.setAttribute('aria-description', `Takes WAL from ${n.feeder ?? 'the primary'}`);
  return el;
}

// card shows each line in full when it is pointed at, since it may be cut off.
function card({ state, title, tag, lines, share, footer }, box, kind) {
  const place = { left: `${box.x}px`, top: `${box.y}px`, width: `${box.width}px`, height: `${box.height}px` };
  return h('div', { class: `card ${kind} ${state}`, role: 'group', style: place },
    h('h3', { title }, state !== 'none' && sign(state), h('bdi', {}, title), tag && h('span', { class: 'tag' }, tag)),
    lines.filter(Boolean).map((line) => h('p', { class: 'quiet', title: line.full ?? line }, line.text ?? line)),
    share !== undefined && h('div', { class: 'share' },
      h('meter', { value: share, 'aria-label': 'Pages on the local disk' }), h('span', { class: 'quiet' }, `${Math.floor(100 * share)} % local`)),
    footer && h('p', {}, footer));
}
