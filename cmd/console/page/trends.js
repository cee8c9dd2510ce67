// The charts of the Overview. The console keeps their samples, so a page that is opened later has them too.
import { clock, h, put, s, size } from './dom.js';

// These times are in milliseconds.
const kept = 3600000;
const leastSpan = 120000;
const longestStep = 30000; // a longer one is drawn as a gap
const eventsShown = 3;
const view = { width: 1000, height: 100 };

const figure = (n) => (n < 10 ? n.toFixed(1) : Math.round(n).toLocaleString('en'));

function duration(seconds) {
  if (seconds < 1e-3) return `${figure(seconds * 1e6)} µs`;
  return seconds < 1 ? `${figure(seconds * 1e3)} ms` : `${figure(seconds)} s`;
}

// least is the smallest top of a chart's scale, so that noise does not look like a peak.
const charts = [
  { title: 'WAL from the primary', field: 'wal_bytes_per_second', least: 10240, format: (n) => `${size(n)}/s` },
  { title: 'Lag of the slowest node', field: 'lag_bytes', least: 10240, format: size },
  { title: 'GetPage rate', field: 'pages_per_second', least: 10, format: (n) => `${figure(n)} pages/s` },
  { title: 'GetPage latency, p99 ― and mean ┄', field: 'p99_seconds', second: 'mean_seconds', least: 1e-4, format: duration },
];

const timeOfDay = (milliseconds) => clock(milliseconds / 1000);

export function trends() {
  let samples = [];
  let pointed; // the fraction of the width at which the pointer is
  const events = h('p', { class: 'events' });
  const plots = charts.map(() => h('div', {
    onpointermove(e) {
      const box = e.currentTarget.getBoundingClientRect();
      pointed = (e.clientX - box.left) / box.width;
      draw();
    },
    onpointerleave() {
      pointed = undefined;
      draw();
    },
  }));

  function draw() {
    const to = samples.at(-1)?.time ?? Date.now();
    const from = Math.min(samples[0]?.time ?? to, to - leastSpan);
    const changes = eventsOf(samples);
    const chosen = pointed === undefined ? undefined : samples.find((x) => x.time >= from + pointed * (to - from));
    charts.forEach((chart, i) => put(plots[i], [to, chosen?.time], () => plot(chart, samples, { from, to, changes, chosen })));
    const lines = changes.slice(-eventsShown).map((e) => `${timeOfDay(e.time)} ${e.text}`);
    put(events, lines, lines.length > 0 && `Dotted lines: ${lines.join(' · ')}`);
  }

  draw();
  return {
    section: h('section', { class: 'glance' }, h('div', { class: 'trends' }, plots), events),
    lastTime: () => samples.at(-1)?.time ?? 0,
    add(newer) {
      const all = [...samples, ...newer];
      samples = all.filter((x) => x.time >= all.at(-1).time - kept);
      draw();
    },
  };
}

// eventsOf lists when nodes stopped and began to respond, and when the primary's timeline changed.
function eventsOf(samples) {
  const events = [];
  let timeline = 0;
  samples.forEach((now, i) => {
    const add = (text) => events.push({ time: now.time, text });
    if (timeline && now.timeline && now.timeline !== timeline) add(`a new primary began timeline ${now.timeline}`);
    timeline = now.timeline || timeline;
    if (i === 0) return;
    const [was, is] = [samples[i - 1].silent ?? [], now.silent ?? []];
    is.filter((name) => !was.includes(name)).forEach((name) => add(`${name} stopped responding`));
    was.filter((name) => !is.includes(name)).forEach((name) => add(`${name} returned`));
  });
  return events;
}

// runsOf divides the samples that have a field into those that follow each other without a gap.
function runsOf(samples, field) {
  const runs = [];
  for (const sample of samples.filter((x) => x[field] !== undefined)) {
    const last = runs.at(-1)?.at(-1);
    if (!last || sample.time - last.time > longestStep) runs.push([]);
    runs.at(-1).push(sample);
  }
  return runs;
}

function plot({ title, field, second, least, format }, samples, { from, to, changes, chosen }) {
  const peak = Math.max(0, ...samples.map((x) => x[field] ?? 0));
  const top = Math.max(peak, least);
  const x = (time) => (((time - from) / (to - from)) * view.width).toFixed(1);
  const y = (value) => (view.height - 2 - Math.min(1, value / top) * (view.height - 4)).toFixed(1);
  const points = (run, name) => [run[0], ...run].map((p) => `${x(p.time)},${y(p[name])}`).join(' '); // a single sample is a dot
  const vertical = (time, kind) => s('line', { class: kind, x1: x(time), x2: x(time), y1: 0, y2: view.height });
  const shown = chosen ?? samples.at(-1);
  const value = (name) => (shown?.[name] === undefined ? '–' : format(shown[name]));
  return [
    h('h2', {}, title),
    h('p', {}, h('strong', {}, value(field)), h('span', { class: 'quiet' }, shown?.[second] !== undefined && ` and ${value(second)}`, chosen && ` at ${timeOfDay(chosen.time)}`)),
    s('svg', { viewBox: `0 0 ${view.width} ${view.height}`, preserveAspectRatio: 'none', 'aria-hidden': 'true' },
      runsOf(samples, field).map((run) => [
        s('polygon', { class: 'area', points: `${x(run[0].time)},${view.height} ${points(run, field)} ${x(run.at(-1).time)},${view.height}` }),
        s('polyline', { class: 'curve', points: points(run, field) }),
      ]),
      second && runsOf(samples, second).map((run) => s('polyline', { class: 'curve second', points: points(run, second) })),
      changes.map((e) => vertical(e.time, 'event')),
      chosen && vertical(chosen.time, 'pointer')),
    h('div', { class: 'axis' }, h('span', {}, timeOfDay(from)), peak > 0 && h('span', {}, `peak ${format(peak)}`), h('span', {}, timeOfDay(to))),
  ];
}
