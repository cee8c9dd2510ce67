// Small helpers: elements, figures with units, and questions to the server.

// h makes an element. Text is never read as HTML.
export function h(tag, props = {}, ...children) {
  return fill(document.createElement(tag), props, children);
}

// s makes an element of an SVG picture.
export function s(tag, props = {}, ...children) {
  return fill(document.createElementNS('http://www.w3.org/2000/svg', tag), props, children);
}

// invisible matches the characters that have no shape, or that reorder the text around them.
export const invisible = /([\p{Cc}\p{Cf}\p{Zl}\p{Zp}])/gu;

// spell returns the escape sequence of such a character.
export function spell(c) {
  const hex = c.codePointAt(0).toString(16).toUpperCase();
  return { '\n': '\\n', '\r': '\\r', '\t': '\\t' }[c] ?? (hex.length > 4 ? `\\U${hex.padStart(8, '0')}` : `\\u${hex.padStart(4, '0')}`);
}

// All text on the page passes through nodes, so no name can hide or reorder what is next to it.
const nodes = (children) => children.flat(Infinity).filter((c) => c != null && c !== false && c !== '')
  .map((c) => (typeof c === 'string' ? c.replace(invisible, spell) : c));

function fill(el, props, children) {
  for (const [name, value] of Object.entries(props)) {
    if (name.startsWith('on')) el.addEventListener(name.slice(2), value);
    else if (name === 'style') Object.assign(el.style, value);
    else if (value === true) el.setAttribute(name, '');
    else if (value !== false && value != null) el.setAttribute(name, value);
  }
  el.append(...nodes(children));
  return el;
}

// put replaces what an element shows, unless it shows the same already: a reader's selection and focus stay.
export function put(el, key, ...children) {
  const text = JSON.stringify(key);
  if (el.shows === text) return;
  el.shows = text;
  el.replaceChildren(...nodes(children.map((c) => (typeof c === 'function' ? c() : c))));
}

// size prints bytes as the command line does, and as pg_size_pretty does: 1 GB is 1024 MB.
export function size(bytes) {
  const units = ['bytes', 'kB', 'MB', 'GB', 'TB', 'PB'];
  let i = 0;
  let n = Number(bytes) || 0;
  while (n >= 10240 && i < units.length - 1) { n /= 1024; i++; }
  return `${Math.round(n)} ${units[i]}`;
}

// sentence capitalizes a text, unless it starts with a command or an identifier, joins its lines, and ends it with a period.
export function sentence(text) {
  const capitalized = /^(everpage |\w+_)/.test(text) ? text : text[0].toUpperCase() + text.slice(1);
  const joined = capitalized.replace(/([\w)"])\s*\n\s*(\S)/g, (_, last, next) => `${last}${/[A-Z]/.test(next) ? '.' : ';'} ${next}`).replace(/\s*\n\s*/g, ' ');
  return /[.!?:]$/.test(text) ? joined : `${joined}.`;
}

// clock prints the time of day of a time in seconds.
export const clock = (t) => stamp(t).slice(11, 19);

export const count = (n, one, many = `${one}s`) => `${Number(n).toLocaleString('en')} ${Number(n) === 1 ? one : many}`;

// span prints a length of time by its two largest units.
export function span(seconds) {
  const parts = [];
  let rest = Math.max(0, Math.round(seconds));
  for (const [unit, length] of [['day', 86400], ['hour', 3600], ['minute', 60], ['second', 1]]) {
    const n = Math.floor(rest / length);
    rest -= n * length;
    if (n > 0) parts.push(count(n, unit));
    if (parts.length === 2 || (parts.length === 1 && n === 0)) break;
  }
  return parts.join(' ') || '0 seconds';
}

export function lsn(text) {
  const [high, low] = (text || '0/0').split('/');
  return parseInt(high, 16) * 2 ** 32 + parseInt(low, 16);
}

// seconds reads a time as the command line prints it.
export const seconds = (text) => Date.parse(text.replace(' ', 'T').replace(/([+-]\d\d)$/, '$1:00')) / 1000;

export const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;

// stamp prints a time in seconds in the browser's zone, in a form that --time accepts. fraction follows the seconds.
export function stamp(t, fraction = '') {
  const whole = Math.floor(t) * 1000;
  const east = -new Date(whole).getTimezoneOffset();
  const two = (n) => String(Math.floor(n)).padStart(2, '0');
  const offset = `${east < 0 ? '-' : '+'}${two(Math.abs(east) / 60)}${east % 60 ? `:${two(Math.abs(east) % 60)}` : ''}`;
  return `${new Date(whole + east * 60000).toISOString().slice(0, 19).replace('T', ' ')}${fraction}${offset}`;
}

// exact converts a time of the command line to the browser's zone, and keeps its microseconds.
export const exact = (text) => stamp(seconds(text), text.match(/\.\d+/)?.[0]);

// moment shows such a time to the second, and all of it when pointed at.
export const moment = (text) => h('time', { title: exact(text) }, stamp(seconds(text)));

// breakable lets a long name wrap where its parts end.
export const breakable = (name) => name.split(/(?<=[._])/).flatMap((part) => [part, h('wbr')]);

// quote makes one word for a shell. Invisible characters become bytes, so that the line shown is the line copied.
export function quote(text) {
  if (/^[\w@%+=:,./-]+$/.test(text)) return text;
  if (text.search(invisible) < 0) return `'${text.replaceAll("'", "'\\''")}'`;
  const octal = (c) => [...new TextEncoder().encode(c)].map((b) => `\\${b.toString(8).padStart(3, '0')}`).join('');
  return `$'${text.replace(/['\\]/g, octal).replace(invisible, octal)}'`;
}

// flagWords writes fields as the flags of a command. A field is a text, true for a flag without a value, or a list of those.
export const flagWords = (fields) => Object.entries(fields)
  .flatMap(([flag, values]) => [values].flat().filter(Boolean).map((v) => (v === true ? `--${flag}` : `--${flag} ${quote(v)}`))).join(' ');

export const problem = (...children) => h('div', { class: 'problem', role: 'alert' }, children);

// table makes a table that scrolls, also by keyboard. label names it for screen readers.
export const table = (label, heads, rows) => h('div', { class: 'scroll', tabindex: 0, role: 'region', 'aria-label': label },
  h('table', {}, h('thead', {}, h('tr', {}, heads.map((head) => h('th', { scope: 'col' }, head)))), h('tbody', {}, rows)));

// working shows what is being done and for how long, until it is replaced. With cancel it has a button that calls it.
export function working(what, cancel) {
  const began = Date.now();
  const elapsed = h('span', { class: 'quiet', 'aria-hidden': 'true' });
  const el = h('p', { class: 'working' }, h('progress', { 'aria-label': what }), h('span', {}, what), elapsed,
    cancel && h('button', { type: 'button', onclick: cancel }, 'Cancel'));
  const timer = setInterval(() => {
    if (el.isConnected) elapsed.textContent = span((Date.now() - began) / 1000);
    else clearInterval(timer);
  }, 1000);
  return el;
}

// command shows a line to type. Those of everpage get the flags that reach this cluster and this source, unless
// they have them. The suggestions of a view lack those that the console's environment sets. The words of tail
// follow the flags.
export function command(line, ...tail) {
  if (!line.startsWith('everpage ')) return verbatim(line);
  const words = line.replace(/\\.|'[^']*'|"[^"]*"/g, '').split(/[ =]/); // quoted text is no flag
  const wanted = source && !aboutCluster.test(line) ? [`--source ${quote(source)}`, ...flags] : flags;
  return verbatim([line, ...wanted.filter((flag) => !words.includes(flag.split(' ')[0])), ...tail].join(' '));
}

// verbatim is command for a line that has all its flags.
function verbatim(text) {
  const button = h('button', { type: 'button', 'aria-label': `Copy: ${text}`, onclick: async () => {
    if (!navigator.clipboard) { // browsers offer it only over TLS or on loopback
      getSelection().selectAllChildren(button.previousSibling);
      button.textContent = 'Selected';
      return;
    }
    await navigator.clipboard.writeText(text);
    button.textContent = 'Copied';
  } }, 'Copy');
  const words = text.split(/(?<= )/).map((word) => h('span', {}, word)); // lines break between words, not at hyphens
  return h('div', { class: 'command' }, h('code', {}, words), button);
}

let token = ''; // of the session
let flags = []; // each with its quoted value
const flagWithValue = /--[\w-]+(?: (?!--)(?:'[^']*'|"[^"]*"|\\.|\S)+)?/g;
export let login = 'everpage console'; // the command that prints a new link
export let endpoint = ''; // host:port of the SQL endpoint

// source is what all views and buttons are about; empty if the cluster has only the default source. It stands in the
// address, so selecting another one loads the page anew, and nothing of one source can be shown under the name of another.
export let source = new URLSearchParams(location.search).get('source') ?? '';
export const sourceLink = (name, view) => `/?${new URLSearchParams({ source: name })}#${view}`;

// imply selects a source unless the address names one.
export function imply(name) {
  if (source || !name) return;
  source = name;
  history.replaceState(null, '', sourceLink(name, location.hash.slice(1)));
}

const aboutCluster = /^everpage (serve|node|cluster|cert|source|store|console --link|branch (exec|url)|clone (?!create))/;

async function read(response) {
  if (response.ok) return response;
  const { error, denied, out_of_window: outOfWindow, login: told } = await response.json().catch(() => ({ error: response.statusText }));
  login = told ?? login;
  throw Object.assign(new Error(error), { closed: response.status === 401, denied, outOfWindow });
}

// The token is kept in the storage of this origin, which pages on other ports cannot read. If the browser refuses that
// storage, the login lasts until the page is reloaded.
const tokenKey = 'everpage-token';

function storedToken() {
  try {
    return localStorage.getItem(tokenKey) ?? token;
  } catch {
    return token;
  }
}

function storeToken(value) {
  token = value;
  try {
    localStorage.setItem(tokenKey, value);
  } catch {
    // storedToken falls back on the variable
  }
}

const signed = (options) => ({ ...options, headers: { 'X-Everpage-Token': storedToken() } });

// enter exchanges the link's token for a session, or resumes the session that this browser has.
export async function enter() {
  const given = location.hash.match(/^#token=(.+)/);
  if (given) history.replaceState(null, '', '/');
  let response = await fetch('/session', given ? { method: 'POST', body: given[1] } : signed());
  if (given && !response.ok) { // this browser may be the one that has used the link
    const resumed = await fetch('/session', signed());
    if (resumed.ok) response = resumed;
  }
  const session = await (await read(response)).json();
  storeToken(session.token);
  ({ endpoint, login } = session);
  flags = session.flags.match(flagWithValue) ?? [];
}

// encode makes a query string of fields, each of which is a value or a list. It omits the empty ones.
function encode(fields) {
  const pairs = Object.entries(fields).flatMap(([field, values]) => [values].flat().map((v) => [field, v]));
  return new URLSearchParams(pairs.filter(([, v]) => v !== '' && v != null));
}

export const linkTo = (view, fields) => `#${view}?${encode(fields)}`;

export async function call(name, fields, options) {
  const query = encode({ source, ...fields });
  let response;
  try {
    response = await fetch(`/view/${name}?${query}`, signed(options));
  } catch (e) {
    if (e.name === 'AbortError') throw e;
    throw Object.assign(new Error('the console is no longer running'), { ended: true });
  }
  return read(response);
}

export const ask = async (name, fields = {}, options = {}) => (await call(name, fields, options)).json();
export const bytes = async (name, fields = {}) => new Uint8Array(await (await call(name, fields, {})).arrayBuffer());
export const acting = (signal) => ({ method: 'POST', signal });
export const act = (name, fields = {}, signal) => ask(name, fields, acting(signal));

// askWhole is ask for commands that print what they have and then fail. It sets "incomplete" in the answer if they did.
export async function askWhole(name, fields, options) {
  const response = await call(name, fields, options);
  return { ...await response.json(), incomplete: response.headers.has('X-Everpage-Incomplete') };
}
