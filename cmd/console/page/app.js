import { ask, command, enter, h, imply, login, put, sentence, source, sourceLink, zone } from './dom.js';
import accidents from './accidents.js';
import branches from './branches.js';
import overview from './overview.js';
import pages from './pages.js';
import relations from './relations.js';
import row from './row.js';
import sources, { live } from './sources.js';
import time from './time.js';
import transaction from './transaction.js';

const views = { sources, branches, overview, accidents, row, time, pages, relations, transaction };
const view = document.getElementById('view');
const trouble = document.getElementById('trouble');
let leave = new AbortController();

const wrong = new Map(); // what doesn't work now, by who found out

// report shows what went wrong with something until it works again.
function report(error, what) {
  if (error) wrong.set(what, error);
  else wrong.delete(what);
  const [first] = wrong.values();
  trouble.hidden = !first;
  const text = first ? sentence(first.message) : '';
  if (trouble.shows === text) return;
  trouble.shows = text;
  trouble.replaceChildren(text, ...(first?.ended || first?.closed ? [' To get a new link, run:', command(login)] : []));
}

// every repeats a job while its view is shown and the page can be seen.
function every(signal, period, job) {
  const next = async () => {
    if (signal.aborted) return;
    try {
      if (!document.hidden) {
        await job();
        if (!signal.aborted) report(null, job);
      }
    } catch (e) {
      if (signal.aborted) return;
      if (e.denied) { // asked again, it would be refused again
        refused(e);
        return;
      }
      report(e, job);
    }
    if (!signal.aborted) setTimeout(next, period);
  };
  next();
}

// A read of the latest state makes the nodes stop taking WAL in batches, which costs them CPU time. So such jobs have no
// period. They are repeated when there is news: a node has counted an unusual transaction, or the page is visible again.
const news = new EventTarget();
const announce = () => news.dispatchEvent(new Event('news'));
document.addEventListener('visibilitychange', () => document.hidden || announce());

let unusual = new Map(); // the counts of transactions, by node

function noteUnusual(nodes) {
  const counts = new Map(nodes.map((n) => [n.name, n.unusual_transactions ?? (n.condition === 'up' ? 0 : unusual.get(n.name))]));
  if ([...counts].some(([name, n]) => n > unusual.get(name))) announce();
  unusual = counts;
}

// refused shows that a whole view is not for the certificate of whoever started the console.
function refused(e) {
  leave.abort();
  view.replaceChildren(h('div', { class: 'refused' }, h('h1', {}, 'Permission denied'), h('p', {}, sentence(e.message)),
    h('p', {}, 'This view requires a certificate with the reader role. The status role can see only the state of nodes, shards and replication, in the ', h('a', { href: '#overview' }, 'overview'), '.')));
}

// showContext names the cluster and its primary. Nodes report only the primary's address, not its connection string.
async function showContext() {
  const { cluster, follow, nodes } = (await ask('live', { after: Number.MAX_SAFE_INTEGER })).status;
  if (!follow) throw new Error('the cluster now has several sources; reload the page');
  noteUnusual(nodes);
  document.getElementById('cluster').textContent = cluster;
  const primary = follow.state === 'detached' || !follow.primary ? ['No primary is attached']
    : [follow.standby ? 'Standby ' : 'Primary ', h('strong', {}, follow.primary), follow.major ? `, PostgreSQL ${follow.major}` : ''];
  put(document.getElementById('primary'), [follow.state, follow.primary, follow.major, !follow.standby], primary);
}

const chooser = document.getElementById('source');
let several = false; // the cluster has other sources than the default one

// A transaction or an LSN means nothing in another source, so only the view is kept.
chooser.addEventListener('change', () => {
  const link = sourceLink(chooser.value, location.hash.match(/^#(accidents|row|time|pages|relations)/)?.[1] ?? 'overview');
  chooser.value = source; // the browser may keep this page for its Back button
  location.assign(link);
});

// learnSources fills the list of sources in the header. Errors are left to the views.
async function learnSources() {
  const found = await ask('sources', { source: '' }).catch(() => null);
  if (!found) return;
  several = found.sources.some((x) => x.name !== 'default' || !live(x));
  if (several || found.selected !== 'default') imply(found.selected); // it may be a branch
  document.getElementById('cluster').textContent = found.cluster;
  chooser.hidden = !several;
  document.getElementById('all').hidden = !several;
  const names = found.sources.filter(live).map((x) => x.name);
  put(chooser, [names, source], () => [
    !names.includes(source) && h('option', { selected: true, disabled: true }, source || 'Select a source'),
    names.map((name) => h('option', { value: name, selected: name === source }, name))]);
}

function show() {
  const [name, ...rest] = location.hash.slice(1).split('?');
  const unselected = several && !source;
  const chosen = (unselected && name !== 'branches') || (several && !name) ? 'sources' : Object.hasOwn(views, name) ? name : 'overview';
  const ofCluster = chosen === 'sources' || chosen === 'branches';
  leave.abort();
  leave = new AbortController();
  const { signal } = leave;
  for (const a of document.querySelectorAll('header nav a')) {
    if (a.hash === `#${chosen === 'transaction' ? 'accidents' : chosen}`) a.setAttribute('aria-current', 'page');
    else a.removeAttribute('aria-current');
  }
  wrong.clear();
  report(null);
  document.title = `${chosen[0].toUpperCase()}${chosen.slice(1)}${source && !ofCluster ? ` · ${source}` : ''} · Everpage`;
  const root = h('div', { class: chosen });
  view.replaceChildren(root);
  if (ofCluster) put(document.getElementById('primary'), null);
  else every(signal, 5000, showContext);
  views[chosen](root, {
    every: (period, job) => every(signal, period, job),
    onNews: (job) => news.addEventListener('news', () => job(), { signal }),
    report: (error) => signal.aborted || (error?.denied ? refused(error) : report(error, view)),
    signal,
    fields: new URLSearchParams(rest.join('?')),
  });
}

// A new link that is pasted into an open tab changes only the fragment, which loads nothing.
addEventListener('hashchange', (e) => {
  if (!location.hash.startsWith('#token=')) return;
  e.stopImmediatePropagation();
  location.reload();
});

try {
  await enter();
  document.getElementById('zone').textContent = `Times in ${zone}`;
  await learnSources();
  setInterval(() => document.hidden || learnSources(), 10000);
  addEventListener('hashchange', show);
  show();
} catch (e) {
  report(e);
}
