// Branches: the branches of all sources, each below its parent.
import { ask, command, count, endpoint, h, put, quote, sentence, size, span, table } from './dom.js';
import { sign } from './sign.js';

export default function branches(root, { every }) {
  const verdict = h('div', { 'aria-live': 'polite' }, h('p', { class: 'quiet' }, 'Loading…'));
  const list = h('div', { hidden: true }, table('Branches', ['Branch', 'Parent', 'State', 'Owner', 'Size', 'Age', 'Expires'], []));
  const connect = connectSection();
  root.append(h('section', { class: 'verdict' }, verdict), h('section', {}, list), connect.element);
  every(2000, async () => {
    const { branches: all } = await ask('branches', { source: '' }).catch((e) => {
      root.classList.add('old');
      throw e;
    });
    root.classList.remove('old');
    const awake = all.filter((x) => x.state === 'awake').length;
    put(verdict, [all.length, awake], () => (all.length
      ? h('h1', {}, `${count(all.length, 'branch', 'branches')}, ${awake} awake`)
      : [h('h1', {}, 'No branches'), h('p', {}, 'A branch is a writable copy of a source, with a connection string of its own.'), command('everpage branch create NAME')]));
    list.hidden = !all.length;
    const rows = all.map((x) => [x, cells(x)]);
    put(list.querySelector('tbody'), rows, () => rows.map(row));
    connect.offer(all.filter((x) => !['expired', 'failed', 'revoked'].includes(x.state)).map((x) => x.name));
  });
}

// connectSection says how to connect to a branch. It shows commands, because a connection string has the password.
function connectSection() {
  const commands = h('div', { 'aria-live': 'polite' });
  const chooser = h('select', { id: 'branch', onchange: explain });
  const element = h('section', { class: 'connect', hidden: true }, h('h2', {}, 'Connect'),
    h('p', {}, h('label', { for: 'branch' }, 'Branch '), chooser), commands);

  function explain() {
    const branch = quote(chooser.value) + (endpoint && ` --endpoint ${quote(endpoint)}`);
    put(commands, branch, () => [
      h('p', {}, 'Clients reach a branch through the SQL endpoint, which wakes it. To open psql on it, run:'),
      command(`everpage branch exec ${branch}`, '--', 'psql'),
      h('p', {}, 'To print the connection string for an application, with its password, run:'),
      command(`everpage branch url ${branch}`)]);
  }

  function offer(names) {
    const chosen = chooser.value;
    element.hidden = !names.length;
    put(chooser, names, () => names.map((name) => h('option', { selected: name === chosen }, name)));
    explain();
  }

  return { element, offer };
}

// roughly leaves out the seconds, so that the table is not redrawn at every refresh.
const roughly = (ms) => (ms < 60000 ? 'under a minute' : span(Math.floor(ms / 60000) * 60));

function cells(x) {
  const left = Date.parse(x.expires) - Date.now();
  const expires = !x.expires ? 'never' : x.state === 'expired' ? `${roughly(-left)} ago` : `in ${roughly(left)}`;
  return [x.owner || '–', size(x.bytes), roughly(Date.now() - Date.parse(x.created)), expires];
}

const row = ([x, figures]) => h('tr', {},
  h('th', { scope: 'row' }, h('span', { style: { marginLeft: `${Math.min(x.depth, 12) * 1.25}rem` } }, x.depth > 0 && h('span', { class: 'quiet', 'aria-hidden': 'true' }, '└ '), x.name),
    x.masked && h('span', { class: 'tag' }, 'masked')),
  h('td', {}, x.parent),
  h('td', { class: 'note' }, sign({ awake: 'good', failed: 'bad' }[x.state] ?? 'wait'), x.state,
    x.door && h('p', { class: 'quiet' }, `at ${x.door}`), x.failure && h('p', {}, sentence(x.failure))),
  figures.map((text) => h('td', {}, text)));
