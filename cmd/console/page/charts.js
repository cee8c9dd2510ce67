// WAL over time: a row for each kind of record or relation, a column for each step.
import { h, put, s, seconds, size, stamp } from './dom.js';

const sum = (list) => list.reduce((a, b) => a + b, 0);

// clock is when a step begins, to the minute.
const clock = (stats, i) => stamp(seconds(stats.from) + i * stats.step_seconds).replace(/:\d\d(?=[+-])/, '');

// walChart draws rows { title, label, bytes, image_bytes }. images: only full-page images count. Pointing at a step tells its figures, and a click leads to its moment.
export function walChart(el, stats, rows, { images = false, bars = false } = {}) {
  const part = images ? 'image_bytes' : 'bytes';
  const told = rows.filter((r) => sum(r[part]) > 0);
  const top = Math.max(1, ...told.flatMap((r) => r[part]));
  const minutes = stats.step_seconds / 60;
  put(el, [stats.from, stats.steps, stats.unknown_minutes, part, told.map((r) => [r.title, r[part], r.image_bytes])], () => {
    if (!told.length) return [h('p', { class: 'quiet' }, stats.unknown_minutes.every((n) => n >= minutes) ? 'No WAL statistics were collected for this period.' : images ? 'There were no full-page images.' : 'There was no WAL.')];
    const read = h('p', { class: 'quiet read' });
    const rest = () => { read.textContent = 'Point at a column to see its figures; click it to go to that time.'; };
    rest();
    const place = (e) => {
      const box = e.currentTarget.getBoundingClientRect();
      return Math.max(0, Math.min(stats.steps - 1, Math.floor(((e.clientX - box.left) / box.width) * stats.steps)));
    };
    const figures = (r, i) => `${clock(stats, i)}, ${r.title}: ${size(r.bytes[i])}${r.image_bytes[i] ? `, including ${size(r.image_bytes[i])} of full-page images` : ''}${stats.unknown_minutes[i] ? `. Statistics are ${stats.unknown_minutes[i] < minutes ? 'incomplete' : 'missing'} for this interval` : ''}`;
    return [
      h('ul', { class: 'wal', onpointerleave: rest }, told.map((r) => {
        const peak = r[part].indexOf(Math.max(...r[part]));
        return h('li', {}, h('span', { class: 'name' }, r.label ?? r.title), h('span', { class: 'sum' }, size(sum(r[part]))),
          s('svg', {
            viewBox: `0 0 ${stats.steps} 1`, preserveAspectRatio: 'none', role: 'img', 'aria-label': `Peak at ${figures(r, peak)}`,
            onpointermove: (e) => { read.textContent = figures(r, place(e)); },
            onclick: (e) => { location.hash = `#time?at=${encodeURIComponent(clock(stats, place(e)))}`; },
          }, stats.unknown_minutes.map((n, i) => n >= minutes && [s('rect', { x: i, y: 0, width: 1, height: 1, class: 'unknown' }), s('rect', { x: i, y: 0.46, width: 1, height: 0.08, class: 'line' })]),
          r[part].map((n, i) => {
            if (!n) return null;
            if (!bars) return s('rect', { x: i, y: 0, width: 1, height: 1, class: 'some', 'fill-opacity': Math.max(0.12, Math.sqrt(n / top)).toFixed(2) });
            const high = Math.max(0.04, n / top);
            const of = Math.min(high, r.image_bytes[i] / top);
            return [s('rect', { x: i, y: 1 - high, width: 1, height: high, class: 'rest' }), of > 0 && s('rect', { x: i, y: 1 - of, width: 1, height: of, class: 'some' })];
          })));
      })),
      h('div', { class: 'axis steps-axis', 'aria-hidden': 'true' }, h('span', {}, clock(stats, 0)), h('span', {}, clock(stats, stats.steps))),
      bars && h('ul', { class: 'legend' }, h('li', { class: 'tuple' }, 'Records'), h('li', { class: 'changed' }, 'Full-page images')),
      stats.unknown_minutes.some((n) => n >= minutes) && h('p', { class: 'quiet not-counted' }, 'A thin line marks periods without statistics.'),
      read,
    ];
  });
}
