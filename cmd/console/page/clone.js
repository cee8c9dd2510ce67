// The form that starts a clone on the console's machine, and tells how to connect to it.
import { act, command, h, problem, quote, sentence, working } from './dom.js';

const removal = ({ name, clones }) => `everpage clone rm ${name}${clones ? ` --clones ${quote(clones)}` : ''}`;

// cloneForm starts a clone at { lsn, branch }, and then calls started.
export function cloneForm(at, suggested, label, started = async () => {}) {
  const name = h('input', { id: 'clone', value: suggested, required: true, pattern: '[A-Za-z0-9][A-Za-z0-9._\\-]*', maxlength: 63, autocomplete: 'off', spellcheck: 'false' });
  const button = h('button', {}, label);
  const result = h('div', { 'aria-live': 'polite' });
  const submit = async (e) => {
    e.preventDefault();
    button.disabled = true;
    result.replaceChildren(working('Starting the clone'));
    try {
      const made = await act('clone', { name: name.value, ...at });
      result.replaceChildren(h('p', {}, `The clone ${made.name} started in ${made.seconds.toFixed(1)} seconds. Connect with:`), command(`psql ${quote(made.uri)}`),
        h('p', {}, 'It runs until you delete it:'), h('div', { class: 'command' }, h('code', {}, removal(made))));
      started().catch(() => {}); // it is looked for again
    } catch (error) {
      result.replaceChildren(problem(h('p', {}, sentence(`could not start the clone: ${error.message}`))));
    } finally {
      button.disabled = false;
    }
  };
  return [h('form', { class: 'start', onsubmit: submit }, h('label', { for: 'clone' }, 'Name'), name, button), result];
}
