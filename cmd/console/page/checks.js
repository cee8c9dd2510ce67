// The findings of "everpage doctor" in the Overview.
import { act, command, count, h, put, sentence } from './dom.js';
import { sign } from './sign.js';

// After a change, the checks are repeated at intervals that double, since its effects take a while to appear and to pass.
const firstPause = 4000;
const longestPause = 120000;

// checks returns the section and its controls. onResult is called when there are new findings. fields are those of the view.
export function checks(signal, onResult, fields = {}) {
  let situation;
  let result; // { found, situation }
  let pause = longestPause;
  let due = 0;
  const list = h('div', {}, h('p', { class: 'quiet' }, 'Checking the primary, the nodes and the object store…'));
  const button = h('button', { type: 'button', onclick: () => examine() }, 'Check again');

  async function examine() {
    const began = situation;
    button.disabled = true;
    try {
      result = { found: await act('doctor', fields, signal), situation: began };
      showFindings(list, result.found);
    } catch (e) {
      if (signal.aborted) return;
      result = undefined;
      button.hidden = Boolean(e.denied);
      put(list, e.message, e.denied ? h('p', { class: 'quiet' }, 'Running these checks requires a certificate with the admin role.')
        : h('p', { class: 'problem' }, 'Could not run the checks. ', sentence(e.message)));
    } finally {
      button.disabled = false;
    }
    if (began === situation) {
      due = performance.now() + pause;
      pause = Math.min(2 * pause, longestPause);
    }
    onResult();
  }

  // current returns what doctor has found, unless the situation has changed since.
  const current = () => (result && result.situation === situation ? result.found : undefined);

  return {
    section: h('section', { class: 'checks' }, h('div', { class: 'title' }, h('h2', {}, 'Needs attention'), button), list),
    setSituation(now) {
      if (situation !== undefined && now !== situation) {
        pause = firstPause;
        due = 0;
      }
      situation = now;
    },
    refresh: () => !button.disabled && !button.hidden && performance.now() >= due && examine(),
    findings: () => current()?.faults ?? [],
    // concerned names the checks that have a fault, a warning, or an effect of a fault.
    concerned() {
      const { faults = [], warnings = [] } = current() ?? {};
      return [...faults, ...faults.flatMap((f) => f.effects ?? []), ...warnings].map((f) => f.check);
    },
    // summary counts the findings, or says why they are not known.
    summary() {
      const found = current();
      if (!found) return !button.hidden && (result || due === 0 ? 'Checking…' : 'Could not run the checks');
      const faults = found.faults.length;
      return [faults > 0 && count(faults, 'fault'), found.warnings.length > 0 && count(found.warnings.length, 'warning')].filter(Boolean).join(', ');
    },
  };
}

function showFindings(el, found) {
  const passed = found.checks.filter((c) => !c.faults.length);
  const item = (state, prefix) => (f) => h('li', {},
    h('h3', {}, sign(state), prefix, sentence(f.fault).replace(/\.$/, ''), [f.source, f.node].filter(Boolean).map((name) => h('span', { class: 'quiet' }, ` · ${name}`))),
    h('p', {}, sentence(f.cause)),
    f.effects && h('ul', { class: 'effects' }, f.effects.map((e) => h('li', {}, sentence(e.effect)))),
    remedy(f.cure));
  const items = [...found.faults.map(item('bad', '')), ...found.warnings.map(item('wait', 'Warning: '))];
  const details = (summary, lines) => lines.length > 0 && h('details', {}, h('summary', {}, summary), h('ul', {}, lines));
  put(el, found, () => [
    items.length ? h('ul', { class: 'faults' }, items) : h('p', {}, sign('good'), 'No problems found.'),
    details(`${count(found.unchecked.length, 'check')} could not be performed`,
      found.unchecked.map((c) => h('li', {}, h('strong', {}, `Not checked (${c.name}): `), sentence(c.reasons.join('; '))))),
    details(`${count(passed.length, 'check')} passed`, passed.map((c) => h('li', {}, h('strong', {}, c.name), `: ${c.what}`))),
  ]);
}

// remedy puts the command at the end of a remedy where it can be copied.
function remedy(text) {
  const [, first, line] = text.match(/^(.*: )?((?:everpage|timedatectl) [^;,]*)$/s) || [null, text];
  return [first && h('p', {}, h('strong', {}, 'What to do: '), first), line && command(line)];
}
