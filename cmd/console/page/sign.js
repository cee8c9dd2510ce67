import { s } from './dom.js';

// sign shows a state, which is good, wait or bad, by a shape as well as by a color.
export function sign(state) {
  const shapes = { good: 'M5 12.5l4.5 4.5L19 7.5', bad: 'M12 6v7M12 16.5v1', wait: 'M7 12h.5M12 12h.5M17 12h.5' };
  const frame = state === 'bad' ? s('path', { d: 'M12 1.5L23 21.5H1z', class: 'frame' }) : s('circle', { cx: 12, cy: 12, r: 11, class: 'frame' });
  return s('svg', { viewBox: '0 0 24 24', class: `sign ${state}`, 'aria-hidden': 'true' }, frame, s('path', { d: shapes[state], class: 'mark' }));
}
