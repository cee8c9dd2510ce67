// The undo script of some transactions. The console only downloads it; running it is up to the user.
import { acting, ask, call, command, count, flagWords, h, problem, put, quote, sentence, table, working } from './dom.js';
import { fullName, lines, nameOf, notes, totalOf, transactionLink } from './changes.js';
import { netEffect, warnings } from './effect.js';
import { value } from './rows.js';

const objectsShown = 50;
const codeInFileName = 24; // characters of an episode's code, which can be longer than a file's name

// undo returns the elements "form" and "outcome" for the transactions that the lists { xid, episode } select. offer adapts
// the form to the output of "everpage changes" for them.
//
// A choice is a flag that makes the undo do more, such as deleting rows. Only the user's check mark adds it.
export function undo(selected, branch, signal) {
  let tables = [];
  let incident = {};
  const which = h('select', { 'aria-label': 'Tables to undo', hidden: true });
  const choices = h('div', { class: 'optional' });
  const button = h('button', { class: 'undo' }, 'Download the undo script');
  const line = h('div');
  const form = h('form', { onsubmit: (e) => { e.preventDefault(); run(chosen()); }, onchange: () => { discard(); refresh(); } },
    choices, h('div', { class: 'start' }, which, button), line);
  const outcome = h('div', { class: 'outcome', 'aria-live': 'polite' });

  const boxes = () => [...choices.querySelectorAll('input')];
  // A box's value is its flags, and its name is the first of them.
  const addChoice = (flags, action) => {
    if (boxes().some((box) => box.name === flags[0])) return;
    choices.append(h('label', {}, h('input', { type: 'checkbox', name: flags[0], value: flags.join(' '), autocomplete: 'off' }),
      h('span', {}, `Also ${action} `, h('code', {}, flags.join(' ')))));
  };
  const offerDeletion = (choice) => {
    const action = `delete about ${count(choice.rows, 'row')}${choice.flag === '--empty-new-tables' ? ' from the new tables' : ''}`;
    const reverts = hasFlag(choice, '--revert-definitions') && !hasFlag(incident, '--revert-definitions');
    if (reverts) addChoice([choice.flag, '--revert-definitions'], `${action}, and revert the replaced definitions`);
    else addChoice([choice.flag], action);
  };
  const chosen = () => {
    const checked = boxes().filter((box) => box.checked).flatMap((box) => box.value.split(' '));
    const extras = [...new Set([...incident.flags ?? [], ...checked])];
    if (hasFlag(incident, '--skip-conflicts')) extras.push('--skip-conflicts');
    return { table: tables[which.selectedIndex - 1], extras };
  };
  const refresh = () => {
    button.disabled = incident.state === 'undone' || incident.rebuilds || (incident.state === 'refused' && which.selectedIndex === 0);
    const text = `everpage undo ${flagWords(flagsOf(chosen()))}`;
    put(line, [text, button.disabled], !button.disabled && incident.command && command(text));
  };
  const offer = (found) => {
    incident = found.incidents?.[0] ?? {};
    tables = found.tables;
    incident.choices?.forEach(offerDeletion);
    put(which, tables.map(fullName), () => [h('option', {}, 'All tables'), tables.map((t) => h('option', {}, fullName(t)))]);
    which.hidden = tables.length === 0 || tables.length + found.events.length + found.unreadable.length < 2;
    refresh();
  };

  // A way is { table, extras }, where an extra is "--flag" or "--flag=value". flagsOf returns the flags of "everpage undo" for it.
  const flagsOf = (way) => {
    const flags = { ...selected, branch, table: way.table && fullName(way.table) };
    for (const [name, text] of way.extras.map(splitFlag)) flags[name] = [...flags[name] ?? [], text ?? true];
    return flags;
  };
  const fileOf = (way) => `${['undo', selected.xid[0]?.split(',')[0] ?? selected.episode[0].slice(0, codeInFileName),
    way.table && `table-${tables.findIndex((t) => fullName(t) === fullName(way.table)) + 1}`,
    ...new Set(way.extras.map((flag) => splitFlag(flag)[0]))].filter(Boolean).join('-')}.sql`;
  const lineOf = (way) => command(`everpage undo ${flagWords({ ...flagsOf(way), file: fileOf(way) })}`);
  const show = (...children) => outcome.replaceChildren(h('section', {}, children));

  let running;
  let address; // of the script in the browser's memory
  const forget = () => address && URL.revokeObjectURL(address);
  signal.addEventListener('abort', forget);

  // discard ends a rehearsal and removes its result, which no longer matches the form.
  const discard = () => {
    running?.abort();
    forget();
    outcome.replaceChildren();
  };

  const run = async (way) => {
    discard();
    const mine = new AbortController();
    const stop = AbortSignal.any([signal, mine.signal]);
    running = mine;
    show(working('Rehearsing the undo on a clone of the latest state', discard));
    try {
      const fields = { merge: false, 'skip-conflicts': false, 'empty-new-tables': false, ...flagsOf(way), branch: branch || 'main' }; // whatever the environment says
      const parts = await (await call('script', fields, acting(stop))).formData(); // fails unless all of it arrives
      const { status } = await ask('live', { after: Number.MAX_SAFE_INTEGER }, { signal: stop });
      if (stop.aborted) return;
      const report = JSON.parse(parts.get('report'));
      if (report.conflict_count > report.skipped) show(blocked(report, way));
      else if (!parts.has('script')) show(h('h2', {}, 'No script was written'), omissions(report), notes(report), h('p', {}, 'The command failed after the rehearsal. For the reason, run:'), lineOf(way));
      else if (written(report) + report.restored.length === 0) show(h('h2', {}, 'The undo would write no rows'), warnings(report), omissions(report), unknown(report), affected(report), notes(report), wider(report, way));
      else download(report, way, parts.get('script'), status);
    } catch (e) {
      if (stop.aborted) return;
      show(h('h2', {}, 'No script was written'), refusal(e.message), h('p', {}, 'To try the undo from a terminal:'), lineOf(way));
    }
  };

  const download = (report, way, script, status) => {
    address = URL.createObjectURL(script);
    const link = h('a', { href: address, download: fileOf(way) }, fileOf(way));
    show(h('h2', {}, 'The undo script is ready'),
      h('p', {}, 'Downloaded ', link, `. In a rehearsal on a clone it wrote ${count(written(report), 'row')}. The primary has not been changed.`),
      warnings(report), mergeRisks(report), omissions(report), unknown(report),
      h('p', {}, 'The script is one transaction, and checks for conflicts again. Review it, then run it on the primary:'),
      command(psqlLine(status, report.database, fileOf(way))),
      h('ul', {}, report.tables.map((t) => h('li', {}, totalOf(t)))),
      netEffect(report, h('h3', {}, 'Net effect of the undo')),
      objects('Restored', report.restored), objects('Kept', report.kept), affected(report), notes(report), wider(report, way));
    outcome.scrollIntoView();
    link.click();
  };

  const alternative = (label, text, next) => h('div', { class: 'way' }, h('p', {}, text),
    h('p', {}, h('button', { type: 'button', onclick: () => run(next) }, label)), lineOf(next));

  // wider points to the choices that would undo more, and adds those that only the rehearsal has found.
  const wider = (report, way) => {
    const remaining = [
      report.redefined?.length > 0 && { flag: '--revert-definitions', action: `revert ${count(report.redefined.length, 'replaced definition')}` },
      report.in_new_tables > 0 && { flag: '--empty-new-tables', action: `delete ${count(report.in_new_tables, 'row')} from the new tables` },
    ].filter((c) => c && !way.extras.includes(c.flag));
    for (const { flag, action } of remaining) addChoice([flag], action);
    return remaining.map(({ flag, action }) => h('p', {}, `To also ${action}, check ${flag} above and download again.`));
  };

  // offered presents a command that the rehearsal expects to succeed.
  const offered = (found, way) => {
    const text = [[`This ${found.effect}.`, ...found.premises ?? []].join(' '), found.warning && h('strong', {}, ` Warning: ${found.warning}.`)];
    const kept = way.extras.filter((flag) => flag !== '--skip-transactions');
    const label = found.flags ? `Download with ${found.flags.join(' ')}` : 'Download without --skip-transactions';
    return alternative(label, text, { ...way, extras: [...kept, ...found.flags ?? []] });
  };

  const blocked = (report, way) => {
    const offers = (report.offers ?? []).filter((found) => !found.widens);
    return [
      h('h2', {}, 'No script was written'),
      problem(h('p', {}, `The undo is in conflict with later changes in ${count(report.conflict_count, 'row')}.`)),
      affected(report), unknown(report), notes(report), h('h3', {}, 'How to continue'),
      offers.map((found) => offered(found, way)),
      offers.length === 0 && [h('p', {}, 'No flag undoes anything of this selection. For other ways, run:'), lineOf(way)],
    ];
  };

  const listed = (title, list, total) => total > 0 && [
    h('h3', {}, title, list.length < total && h('span', { class: 'quiet' }, ` · the first ${list.length} of ${total.toLocaleString('en')}`)),
    table(title, ['Table', 'Key', 'Reason', 'Later transaction'], list.map((c) => h('tr', {},
      h('td', {}, c.table),
      h('td', {}, Object.entries(c.key).map(([name, text]) => h('div', {}, h('bdi', {}, name), ' = ', value(text)))),
      h('td', {}, c.reason),
      h('td', {}, c.xid ? h('a', { href: transactionLink(c.xid, branch) }, String(c.xid)) : 'unknown')))),
  ];
  const affected = (report) => [
    listed(report.skipped ? 'Rows in conflict that are left alone' : 'Rows in conflict', report.conflicts, report.conflict_count),
    listed('Rows that are merged with later changes', report.merged, report.merged_count),
  ];
  return { form, outcome, offer };
}

// hasFlag reports whether the command of an incident or a choice has a flag. Such flags precede any quoted text.
const hasFlag = (suggestion, flag) => (suggestion.command ?? '').split("'")[0].split(' ').includes(flag);

// splitFlag returns the name of "--name=value", and its value if it has one.
const splitFlag = (flag) => flag.match(/^--([^=]+)(?:=(.*))?$/s).slice(1);

// remedy matches the command that ends a refusal. It is strict, so that a name in the message cannot pass for a command.
// It drops the flags for the connection, because the console appends its own.
const remedy = /: (everpage (?:rescue|clone create(?: --source [\w-]+)? before)(?: --source [\w-]+| --table (?:[\w.]+|'[ -&(-~]*')| --(?:xid|branch) \d+| --before| --definition| --file \w+\.sql)+)(?: --(?:server|clones|source)=[\w./:,-]+)*$/;

function refusal(message) {
  const found = message.match(remedy);
  if (found) return problem(h('p', {}, sentence(message.slice(0, found.index)).replace(/\.$/, ':')), command(found[1]));
  return problem(h('p', {}, message.includes(': everpage ') ? sentence(message).replace(/\.$/, '') : sentence(message)));
}

const objects = (title, labels) => labels.length > 0 && [h('h3', {}, title), lines(labels, (label) => h('bdi', {}, label), objectsShown)];

// mergeRisks lists the ways in which merged rows may come to harm.
const mergeRisks = (report) => Boolean(report.merge_warnings) && problem(
  report.merge_warnings.map((warning) => h('p', {}, h('strong', {}, 'Warning: '), h('bdi', {}, `${warning}.`))));

// omissions lists the rows and objects of the transactions that the undo leaves out.
const omissions = (report) => Boolean(report.left_out.length || report.skipped_xids || report.partly_undone) && problem(
  h('p', {}, h('strong', {}, 'The undo is partial.')),
  lines(report.skipped_xids ?? [], (xid) => `Left out because of a conflict: transaction ${xid}`, objectsShown),
  lines(report.partly_undone ?? [], (xid) => `Undone only in part: transaction ${xid}`, objectsShown),
  lines(report.left_out, (l) => ['Left out: ', l.rows > 0 && `${count(l.rows, 'row')} of `, h('bdi', {}, l.table ?? l.object), ` (${l.reason})`], objectsShown));

// unknown warns of the tables that the transaction may have changed without a trace in the history.
const unknown = (report) => report.unreadable.length > 0 && problem(
  h('p', {}, h('strong', {}, 'The undo may be incomplete.'), ' The history cannot show changes to these tables, so check them yourself:'),
  h('ul', {}, report.unreadable.map((u) => h('li', {}, nameOf(u), `: ${u.reason}`))));

const written = (report) => report.tables.reduce((n, t) => n + t.inserted + t.updated + t.deleted, 0);

// connection keeps psql from reading a database's name as an option or a connection string.
const connection = (database) => (/^\w+$/.test(database) ? database : `dbname='${database.replace(/['\\]/g, '\\$&')}'`);

// psqlLine runs a file on the primary. It has placeholders if the nodes follow a standby, or one of several hosts.
function psqlLine({ managed_primary: managed, follow }, database, file) {
  if (managed?.runs_database && managed.url) {
    return `psql -X -f ${file} ${quote(managed.url.replace('/postgres?', () => `/${encodeURIComponent(database)}?`))}`;
  }
  const [, host = 'HOST', port = 'PORT'] = (!follow.standby && follow.primary?.match(/^([^,]+) port (\d+) as /)) || [];
  return `psql -h ${quote(host)} -p ${port} -U postgres -X -f ${file} ${quote(connection(database))}`;
}
