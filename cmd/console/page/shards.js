// The shard map of the Overview: a column for each shard, and a row for each node. A shard that is selected shows its
// largest relations.
import { ask, count, h, put, sentence, size } from './dom.js';
import { byName, isUp } from './nodes.js';

const kinds = { full: 'complete', joining: 'being copied', leaving: 'leaving', unreachable: 'unreachable' };
const mapHeight = 144; // in pixels; the rows share it
const rowHeights = { least: 11, most: 24 };

export function shardMap(signal) {
  const summary = h('span', { class: 'summary-line' });
  const map = h('div', { class: 'shard-map', onkeydown: moveFocus });
  const details = h('div', { class: 'shard', 'aria-live': 'polite' }, h('p', { class: 'quiet' }, 'Select a shard to see its largest relations.'));
  let status;
  let assignments;
  let selected;

  const select = async (shard) => {
    selected = shard;
    markSelection(map, selected);
    const title = h('h3', {}, `Shard ${shard}`);
    put(details, [shard], title, h('p', { class: 'quiet' }, 'Loading…'));
    let shown;
    try {
      shown = describe(await ask('shard', { shard }, { signal }));
    } catch (e) {
      shown = [title, h('p', {}, e.denied ? 'Naming its relations requires a certificate with the reader role.' : sentence(e.message))];
    }
    if (selected === shard) put(details, [shard, 'shown'], shown);
  };

  const draw = () => {
    if (!status || !assignments) return;
    const names = byName(status.nodes).map((n) => n.name);
    const shards = assignments.map((a) => shardOf(a, status));
    put(summary, summarize(shards, status.replicas), summarize(shards, status.replicas));
    const hadFocus = map.contains(document.activeElement);
    const row = Math.min(rowHeights.most, Math.max(rowHeights.least, Math.floor(mapHeight / (names.length + 1))));
    map.style.setProperty('--row', `${row}px`);
    map.style.setProperty('--rows', names.length + 1);
    put(map, [names, shards], () => [
      h('ol', { 'aria-hidden': 'true' }, names.map((name) => h('li', { title: name }, name))),
      h('div', { class: 'columns', role: 'group', 'aria-label': 'Shards' }, shards.map((x) => column(x, names, select))),
    ]);
    markSelection(map, selected);
    if (hadFocus && !map.contains(document.activeElement)) map.querySelector('[tabindex="0"]')?.focus();
  };

  const key = h('ul', { class: 'shard-key' },
    Object.entries(kinds).map(([kind, text]) => h('li', {}, h('i', { class: `replica ${kind}` }), text)), h('li', {}, h('b', {}, '!'), 'too few'));
  return {
    section: h('section', { class: 'glance shards' }, h('div', {}, h('div', { class: 'heading' }, h('h2', {}, 'Shards'), summary, key), map), details),
    setStatus(now) {
      status = now;
      draw();
    },
    setMap(now) {
      assignments = now;
      draw();
    },
  };
}

// shardOf combines a shard's replicas with the status, which is newer and knows sooner that a node is gone.
function shardOf({ shard = 0, replicas = [] }, { nodes, replicas: wanted }) {
  const reachable = (r) => nodes.some((n) => n.name === r.node && isUp(n));
  const all = replicas.map((r) => ({ node: r.node, kind: reachable(r) ? r.role : 'unreachable' }));
  const readable = all.filter((r) => r.kind === 'full' || r.kind === 'leaving').length;
  return { shard, replicas: all, readable, isShort: readable < wanted };
}

function summarize(shards, wanted) {
  if (shards.length === 0) return 'There are none yet';
  const countOf = (test, text) => {
    const n = shards.filter(test).length;
    return n > 0 && `${n} ${text}`;
  };
  return [
    `${shards.length} × ${count(wanted, 'replica')}`,
    countOf((x) => x.readable === 0, 'with none'),
    countOf((x) => x.readable > 0 && x.isShort, 'with too few'),
    countOf((x) => x.replicas.some((r) => r.kind === 'joining' || r.kind === 'leaving'), 'moving'),
  ].filter(Boolean).join(' · ');
}

function column({ shard, replicas, isShort }, names, select) {
  const label = `Shard ${shard}: ${replicas.map((r) => `${r.node} ${kinds[r.kind]}`).join(', ') || 'no replica'}`;
  return h('button', { type: 'button', title: label, 'aria-label': label, onclick: () => select(shard) },
    replicas.filter((r) => names.includes(r.node)).map((r) => h('i', { class: `replica ${r.kind}`, style: { gridRow: names.indexOf(r.node) + 1 } })),
    h('b', { style: { gridRow: names.length + 1 } }, isShort && '!'));
}

// markSelection makes the selected column, or else the first, the only one that the Tab key stops at.
function markSelection(map, selected) {
  map.querySelectorAll('button').forEach((button, shard) => {
    button.setAttribute('aria-pressed', shard === selected);
    button.tabIndex = shard === (selected ?? 0) ? 0 : -1;
  });
}

function moveFocus(e) {
  const next = { ArrowLeft: e.target.previousElementSibling, ArrowRight: e.target.nextElementSibling }[e.key];
  if (!next) return;
  e.preventDefault();
  next.focus();
}

const describe = ({ shard, bytes, relations, omitted }) => [
  h('h3', {}, `Shard ${shard}`, h('span', { class: 'quiet' }, ` · ${size(bytes)} of current pages`)),
  h('ul', {}, relations.map((r) => h('li', {}, h('bdi', { title: r.name }, r.name), h('span', {}, size(r.bytes))))),
  relations.length === 0 && h('p', { class: 'quiet' }, 'It has no pages.'),
  omitted > 0 && h('p', { class: 'quiet' }, `and ${count(omitted, 'smaller relation')}`),
];
