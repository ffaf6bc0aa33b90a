'use strict';
// The visitor's requests, the buttons, and the state of the nodes.

const TOKEN = document.documentElement.dataset.token;
const POLL_MS = 250;
const LOG_DELAY_MS = 1000;  // A write is on the disks after this time.
const OWN_SESSION_MS = 1000;
const JOURNAL_LINES_MAX = 300;
const AT_ONCE = 20;
const THEMES = ['day', 'night', 'sea', 'ember'];
const STATE_LABELS = { up: 'running', starting: 'starting', paused: 'paused', ending: 'stopping', dead: 'dead', silent: 'no answer' };

const byId = (id) => document.getElementById(id);
const state = {
  choice: 'turn', after: 0, startedAt: null, views: new Map(), names: [], answered: 0, sent: 0,
  session: null,           // the latest content of the visitor's session
  servedBy: null,          // the node that answered last
  holders: new Set(),      // the nodes that hold the session
  kill: null,              // the latest kill that no node has answered since: { before }
};

// ---- helpers ------------------------------------------------------------------------------

function element(tag, properties = {}, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children);
  return made;
}

function plural(count, word) {
  return `${count} ${word}${count === 1 ? '' : 's'}`;
}

function list(words) {
  return words.join(', ').replace(/, ([^,]*)$/, ' and $1');
}

function sentence(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

function pause(ms) {
  return new Promise((done) => setTimeout(done, ms));
}

function clock(atMs) {
  const total = Math.max(0, Math.round(atMs));
  const seconds = String(Math.floor(total / 1000) % 60).padStart(2, '0');
  return `${Math.floor(total / 60000)}:${seconds}.${String(total % 1000).padStart(3, '0')}`;
}

function note(who, text, { yours = false, failed = false, atMs = null } = {}) {
  const at = atMs ?? (state.startedAt === null ? 0 : performance.now() - state.startedAt);
  const line = element('li', { className: `${yours ? 'yours' : ''} ${failed ? 'failed' : ''}`, atMs: at },
    element('time', { textContent: clock(at) }),
    element('span', { className: 'who', textContent: who }),
    element('span', { textContent: text }));
  const journal = byId('journal');
  journal.insertBefore(line, [...journal.children].find((older) => older.atMs <= at) ?? null);
  while (journal.childElementCount > JOURNAL_LINES_MAX) journal.lastElementChild.remove();
}

// The result of the latest action. `kind`: good or bad; without one, what the button does.
function announce(kind = '', text = '', detail = 'The page then switches to another node and shows here whether anything was lost.') {
  const banner = byId('banner');
  if (banner.textContent === text + detail) return; // A screen reader would read it again.
  banner.className = kind;
  banner.replaceChildren(element('strong', { textContent: text }), element('span', { textContent: detail }));
}

// ---- requests of the visitor --------------------------------------------------------------

// Sends one request and returns its result; never throws. `node` is tried first.
async function request(path, fields = null, { asGuest = false, node = state.choice } = {}) {
  const order = ++state.sent;
  const started = performance.now();
  const options = {
    method: fields ? 'POST' : 'GET',
    headers: { accept: 'application/json', 'demo-node': node },
    credentials: asGuest ? 'omit' : 'same-origin',
    body: fields ? new URLSearchParams({ ...fields, csrf: state.session?.csrf ?? '' }) : undefined,
  };
  let answer = null, data = null, text = 'the demo has ended';
  try {
    answer = await fetch(path, options);
    text = await answer.text();
    if (answer.headers.get('content-type')?.startsWith('application/json')) data = JSON.parse(text);
  } catch { /* There is no answer: `text` says so. */ }
  const header = (name) => answer?.headers.get(name) ?? null;
  const result = {
    order, data, text: text.trim(), ok: answer?.ok ?? false, status: answer?.status ?? 0,
    node: header('replica-node'), ack: header('replica-ack'), passed: header('demo-passed'),
    tookMs: performance.now() - started, what: path === '/shop/state' ? 'read' : path.replace('/shop/', ''),
  };
  if (result.node) Picture.served(result.node, result.ok && (fields !== null || asGuest), state.views);
  return result;
}

function describe(result) {
  const parts = [result.what, result.ok ? `${Math.round(result.tookMs)} ms` : `${result.status || 'no answer'}: ${result.text}`];
  if (result.ack) parts.push(`acknowledged by ${result.ack.replace('/', ' of ')} nodes`);
  if (result.passed) parts.push(`skipped: ${result.passed}`);
  return parts.join(' · ');
}

// Shows an answer, unless a newer one is shown already.
function show(result) {
  if (result.order < state.answered) return;
  const isStarting = result.node === null && result.passed?.includes('is starting');
  if (isStarting) announce('', 'Starting …', 'A node reads its disk, and waits for the nodes that ran last.');
  else announce(...(result.ok ? [] : ['bad', `${sentence(result.text)}.`, '']));
  if (!result.ok) return;
  state.answered = result.order;
  state.servedBy = result.node;
  Picture.update(state.views, result.node);
  if (result.data) showSession(result.data);
}

function showSession(session) {
  state.session = session;
  const who = session.user === null ? ['Not signed in'] : ['Signed in as ', element('b', { textContent: session.user })];
  byId('answer').replaceChildren(...who, `, ${plural(session.cart.length, 'item')} in your cart. `,
    'Served by ', element('b', { id: 'served-by', textContent: session.node }), '.');
  byId('login').hidden = session.user !== null;
  byId('logout').hidden = session.user === null;
  byId('signed-in').textContent = session.user ?? '';
  byId('visits').textContent = session.visits;
  if (session.theme) document.documentElement.dataset.theme = session.theme;
  else delete document.documentElement.dataset.theme;
  for (const button of byId('themes').children) {
    button.setAttribute('aria-pressed', String(button.dataset.theme === session.theme));
  }
  const items = session.cart.map((item) => {
    const remove = element('button', { type: 'button', textContent: '✕', title: `Remove ${item}` });
    remove.setAttribute('aria-label', `Remove ${item}`);
    remove.addEventListener('click', async () => {
      await ask('/shop/remove', { item });
      byId('item').focus();
    });
    return element('li', {}, element('span', { textContent: item }), remove);
  });
  const empty = element('li', { className: 'note', textContent: 'Your cart is empty.' });
  byId('cart').replaceChildren(...(items.length ? items : [empty]));
  findHolders();
}

// Asks every node whether it holds the visitor's session. A paused node cannot answer, and loses
// nothing.
async function findHolders() {
  const isHeldBy = async (name) => {
    const { look } = state.views.get(name);
    if (look !== 'up') return look === 'paused' && state.holders.has(name);
    const answer = await fetch('/shop/held', { headers: { 'demo-node': name } });
    return answer.headers.get('replica-node') === name && await answer.json();
  };
  const found = await Promise.all(state.names.map((name) => isHeldBy(name).catch(() => false)));
  state.holders = new Set(state.names.filter((_, index) => found[index]));
}

async function ask(path, fields = null, options = {}) {
  const result = await request(path, fields, options);
  show(result);
  note(result.node ?? '–', describe(result), { yours: true, failed: !result.ok });
  // After a logout, or if the session has ended, a new one begins.
  if (result.status === 204 || result.status === 403 || result.status === 410) await ask('/shop/state');
  return result;
}

// Sends twenty concurrent requests: as this visitor, or as twenty new ones.
function crowd(asGuest) {
  const send = () => asGuest ? request('/shop/state', null, { asGuest }) : request('/shop/visit', {});
  return Promise.all(Array.from({ length: AT_ONCE }, send));
}

async function many(asGuest) {
  const before = state.session?.visits ?? 0;
  const started = performance.now();
  const results = await crowd(asGuest);
  const took = Math.round(performance.now() - started);
  const served = new Map();
  for (const { ok, node } of results) if (ok) served.set(node, (served.get(node) ?? 0) + 1);
  const failed = results.filter(({ ok }) => !ok);
  const by = [...served].sort().map(([node, count]) => `${node} ${count}`).join(', ');
  let text = `${AT_ONCE - failed.length} of ${AT_ONCE} served in ${took} ms (${by || 'by no node'})`;
  if (failed.length) text += `; ${describe(failed[0])}`;
  if (!asGuest) {
    const after = await request('/shop/state');
    show(after);
    if (after.ok) text += `; your visits went from ${before} to ${after.data.visits}`;
  }
  byId('many-result').textContent = `${text}.`;
  note('all', `${asGuest ? 'guests' : 'visits'}: ${text}`, { yours: true, failed: failed.length > 0 });
}

// ---- the kill -----------------------------------------------------------------------------

// What is in `before` but missing from `after`.
function lossesOf(before, after) {
  const lost = before.cart.filter((item) => !after.cart.includes(item));
  if (after.visits < before.visits) lost.push(plural(before.visits - after.visits, 'visit'));
  if (before.user !== null && after.user !== before.user) lost.unshift('your sign-in');
  return lost;
}

// The banner for the first response after a kill. `killed` is null if all nodes were dead.
function killResult(killed, before, { data, node }, tookMs) {
  const lost = lossesOf(before, data);
  if (lost.length) {
    return ['bad', `Lost: ${list(lost)}. Now on ${node}.`,
      'A crash of all nodes loses the last second of writes, and everything if one of the last nodes stays dead.'];
  }
  const kept = [before.user !== null && 'still signed in', before.cart.length > 0 && 'cart intact'].filter(Boolean);
  const what = killed === null ? 'All nodes were killed, and have read their disks' : `${killed} was killed`;
  return ['good', `${sentence(kept.join(', ') || 'nothing lost')}, now on ${node}.`,
    `${what}. ${node} answered ${Math.round(tookMs)} ms later.`];
}

// The visitor's session before a kill. A later kill takes over the watch of an earlier one.
function beginKill() {
  state.kill = { before: state.kill?.before ?? state.session };
  return state.kill;
}

// Repeats a request until a node answers, and says what was lost. The request tries the killed node
// first, so the answer shows whether it is dead.
async function watchKill(own, killed, started) {
  const options = killed === null ? {} : { node: killed };
  let result = await ask('/shop/state', null, options);
  // Only this answer counts: later, the node may have been started again.
  const hasSurvived = result.ok && result.node === killed;
  while (!result.data && state.kill === own) {
    if ([...state.views.values()].every(({ look }) => look === 'dead' || look === 'starting')) killed = null;
    await pause(POLL_MS);
    result = await request('/shop/state', null, options);
    show(result);
  }
  if (state.kill !== own) return;
  state.kill = null;
  if (hasSurvived) announce('bad', `${killed} still answers.`, 'It was not killed.');
  else announce(...killResult(killed, own.before, result, performance.now() - started));
}

async function kill(name) {
  if (!state.session) return act(name, 'kill');
  const own = beginKill(), started = performance.now();
  await act(name, 'kill');
  await watchKill(own, name, started);
}

// Kills all nodes at once. They start again, and restore the sessions from their logs.
async function fullStop() {
  if (!state.session) return;
  const own = beginKill();
  announce('', 'Killing all nodes …', '');
  await pause(LOG_DELAY_MS);
  if (state.kill !== own) return;
  const started = performance.now();
  await press('all', '/demo/full-stop');
  await pause(POLL_MS);
  await watchKill(own, null, started);
}

async function startDead() {
  byId('kill').focus();
  const dead = state.names.filter((name) => state.views.get(name).look === 'dead');
  await Promise.all(dead.map((name) => act(name, 'restart')));
}

// ---- the nodes ----------------------------------------------------------------------------

function act(name, action) {
  return press(name, `/demo/nodes/${name}/${action}`);
}

async function press(name, path) {
  const options = { method: 'POST', headers: { 'demo-token': TOKEN } };
  try {
    const answer = await fetch(path, options);
    if (!answer.ok) note(name, (await answer.text()).trim(), { failed: true });
  } catch {
    note(name, 'the demo has ended', { failed: true });
  }
  poll();
}

function buildNodes(names) {
  state.names = names;
  Picture.build(names);
  byId('nodes').replaceChildren(...names.map(buildCard));
  const choices = [['turn', 'each in turn'], ...names.map((name) => [name, name])];
  byId('choice').replaceChildren(...choices.map(([value, words]) => {
    const input = element('input', { type: 'radio', name: 'choice', value, checked: value === state.choice });
    input.addEventListener('change', () => { state.choice = value; });
    return element('label', {}, input, element('span', { textContent: words }));
  }));
}

function buildCard(name) {
  const button = (className) => {
    const made = element('button', { type: 'button', className });
    made.addEventListener('click', () => made.dataset.action === 'kill' ? kill(name) : act(name, made.dataset.action));
    return made;
  };
  return element('li', { id: `node-${name}` },
    element('div', { className: 'title' }, element('b', { textContent: name }), element('span', { className: 'state' })),
    element('div', { className: 'facts' }),
    element('div', { className: 'row' }, button('pause'), button('kill'), button('restart')));
}

function setButton(card, className, name, action, words, enabled) {
  const button = card.querySelector(`.${className}`);
  if (button.textContent === words && button.disabled === !enabled) return;
  button.dataset.action = action;
  button.textContent = words;
  button.disabled = !enabled;
  button.setAttribute('aria-label', `${words} ${name}`);
}

function updateCard(name, node, view) {
  const card = byId(`node-${name}`);
  card.className = view.look;
  card.querySelector('.state').textContent = STATE_LABELS[view.look];
  const facts = [node.pid ? `pid ${node.pid}` : 'no process'];
  if (view.held > 0) facts.push(plural(view.held, 'session'));
  if (view.badge) facts.push(view.badge);
  card.querySelector('.facts').textContent = facts.join(' · ');
  const isDead = node.phase === 'dead', isPaused = node.phase === 'paused';
  if (isPaused) setButton(card, 'pause', name, 'resume', 'Resume', true);
  else setButton(card, 'pause', name, 'pause', 'Pause', node.phase === 'up');
  setButton(card, 'kill', name, 'kill', 'Kill', !isDead);
  setButton(card, 'restart', name, 'restart', isDead ? 'Start' : 'Restart', node.phase !== 'ending');
}

// What the picture shows of a node. The others know how far it is behind.
function viewOf(node, nodes) {
  const { phase, answers, status } = node;
  const look = phase === 'up' && !answers ? 'silent' : phase;
  const others = nodes.filter((other) => other !== node && other.phase === 'up' && other.answers);
  const behind = Math.max(0, ...others
    .flatMap((other) => other.status.peers)
    .filter((peer) => peer.name === node.name)
    .map((peer) => peer.lag_sessions));
  const held = phase === 'dead' || phase === 'starting' && !answers ? 0 : status?.sessions ?? 0;
  let badge = '';
  if (answers && others.length > 0 && status.health.startsWith('starting')) badge = 'catching up';
  // Every write needs a moment to reach the others. Only persistent lag gets a badge.
  else if (phase !== 'dead' && behind > 0 && state.views.get(node.name)?.behind > 0) badge = `${behind} behind`;
  let down = [];
  if (phase !== 'up') down = nodes.map((other) => other.name);
  else if (answers) down = status.peers.filter((peer) => !peer.reachable).map((peer) => peer.name);
  return {
    look, held, behind, badge, down: new Set(down),
    holdsOwn: phase !== 'dead' && state.holders.has(node.name),
    words: look === 'up' ? plural(held, 'session') : STATE_LABELS[look],
  };
}

let polling = false, lost = false;
async function poll() {
  if (polling) return;
  polling = true;
  try {
    const answer = await fetch(`/demo/state?after=${state.after}`);
    const fleet = await answer.json();
    state.startedAt = performance.now() - fleet.now_ms;
    const names = fleet.nodes.map((node) => node.name);
    if (names.join() !== state.names.join()) buildNodes(names);
    state.views = new Map(fleet.nodes.map((node) => [node.name, viewOf(node, fleet.nodes)]));
    for (const node of fleet.nodes) updateCard(node.name, node, state.views.get(node.name));
    const dead = names.filter((name) => state.views.get(name).look === 'dead');
    byId('kill').setAttribute('aria-disabled', String(!state.servedBy || dead.length === names.length));
    byId('start').hidden = dead.length === 0;
    byId('start').textContent = `Start ${list(dead)} again`;
    Picture.update(state.views, state.servedBy);
    for (const event of fleet.events) {
      state.after = Math.max(state.after, event.number);
      note(event.node, event.text, { atMs: event.at_ms });
    }
    lost = false;
  } catch {
    if (!lost) note('–', 'The demo does not answer. Start it again, and open the address that it prints.', { failed: true });
    lost = true;
  }
  polling = false;
}

// ---- start --------------------------------------------------------------------------------

function listen(id, whenDone = () => {}) {
  const form = byId(id);
  form.addEventListener('submit', async (event) => {
    event.preventDefault();
    const result = await ask(form.getAttribute('action'), Object.fromEntries(new FormData(form)));
    if (result.ok) whenDone(form);
  });
}

function buildThemes() {
  byId('themes').replaceChildren(...THEMES.map((theme) => {
    const button = element('button', { type: 'button' }, element('i', { className: theme }), theme);
    button.dataset.theme = theme;
    button.setAttribute('aria-pressed', 'false');
    button.addEventListener('click', () => ask('/shop/theme', { theme }));
    return button;
  }));
}

// Waits for a node. Once per demo, it then fills the shop and the session, so that there is
// something to lose.
async function begin() {
  do {
    await poll();
    await pause(POLL_MS);
  } while (![...state.views.values()].some(({ look }) => look === 'up'));
  await ask('/shop/state');
  if (localStorage.filledIn === TOKEN) return;
  localStorage.filledIn = TOKEN;
  if (state.session?.user !== null) return;
  await crowd(true);
  await ask('/shop/login', { user: 'ada' });
  for (const item of ['apples', 'bread']) await ask('/shop/add', { item });
}

buildThemes();
announce();
listen('login', (form) => form.reset());
listen('logout');
listen('visit');
listen('add', (form) => { form.reset(); byId('item').focus(); });
byId('kill').addEventListener('click', ({ target }) => target.getAttribute('aria-disabled') === 'true' || kill(state.servedBy));
byId('start').addEventListener('click', startDead);
byId('full-stop').addEventListener('click', fullStop);
byId('twenty').addEventListener('click', () => many(false));
byId('guests').addEventListener('click', () => many(true));
setInterval(poll, POLL_MS);
setInterval(findHolders, OWN_SESSION_MS);
begin();
