// The form of a view that searches the history. Its fields are kept in the page's address, so that Back and Reload work.
import { ask, h, linkTo } from './dom.js';

export const field = (label, name, value, props) => h('label', {}, label, h('input', { name, value, autocomplete: 'off', spellcheck: 'false', ...props }));

// spanFields are the fields for --from and --to. start says where the search begins by default.
export const spanFields = (fields, start) => [
  field('From', 'from', fields.get('from'), { placeholder: start }),
  field('To', 'to', fields.get('to'), { placeholder: 'now' }),
];

export const spanHelp = 'From and To take a time, such as “2 hours ago”, an LSN or a restore point. A time without a zone is read in the zone of the console’s machine.';

// searchForm opens a view with the fields that read takes from the form's data.
export function searchForm(view, read, ...children) {
  const submit = (e) => {
    e.preventDefault();
    const link = linkTo(view, read(new FormData(e.target)));
    if (link === location.hash) dispatchEvent(new HashChangeEvent('hashchange')); // search again
    else location.assign(link);
  };
  return h('form', { class: 'search', onsubmit: submit }, children);
}

// lineageOf returns the number of the lineage that was searched, or '' for main. After a failover, --to can select
// another one, on which the same ID is another transaction.
export async function lineageOf(found, signal) {
  const { branches } = await ask('info', {}, { signal });
  return branches.some((b) => b.alias === 'main' && b.number === found.branch) ? '' : String(found.branch);
}

// withinHistory runs a search with the fields of a span. If that begins before the history, it searches from the history's
// start, and its result has a note about that.
export async function withinHistory(span, search, signal) {
  try {
    return await search(span);
  } catch (e) {
    if (!e.outOfWindow || !span.from) throw e;
    const main = (await ask('info', {}, { signal })).branches.find((b) => b.alias === 'main');
    const found = await search({ ...span, from: main.oldest_lsn });
    return { ...found, notes: [`the history does not reach back to “${span.from}”, so it was searched from its start`, ...found.notes] };
  }
}
