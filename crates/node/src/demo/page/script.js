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
const MODES = { 'all-to-all': 'every node keeps every session', 'primary-backup': 'two nodes keep each session' };
const COPIES_KILLED = 'In primary-backup, two nodes keep your session, and both copies were killed.';
const EMPTY_SESSION = { user: null, cart: [], visits: 0 };

const byId = (id) => document.getElementById(id);
const state = {
  choice: 'turn', after: 0, startedAt: null, views: new Map(), names: [], answered: 0, sent: 0, mode: null,
  notice: '',              // why this page cannot use the demo any more
  session: null,           // the content of the visitor's session that this tab shows
  servedBy: null,          // the node that answered last
  holders: new Set(),      // the nodes that hold the session
  isWaiting: true,         // no node has served the latest request, so the page keeps reading
  isUnconfirmed: false,    // no node has served one of the visitor's changes since then
  killsUnderWay: 0,        // kills that the demo has not carried out yet
  kill: null,              // the kills that no node has answered since: { killed, down, at, sent }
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
  return `${text.charAt(0).toUpperCase()}${text.slice(1)}.`;
}

function nodesThatAre(...looks) {
  return state.names.filter((name) => looks.includes(state.views.get(name).look));
}

// The second click of a double click would hit the next node. A button with `disabled` would lose
// the keyboard's focus.
function onPress(button, action) {
  button.addEventListener('click', ({ detail }) => {
    if (detail < 2 && button.getAttribute('aria-disabled') !== 'true') action();
  });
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
  let answer = null, data = null, text = state.notice || 'the demo does not answer';
  try {
    if (!state.notice) answer = await fetch(path, options);
    text = await answer?.text() ?? text;
    if (answer?.headers.get('content-type')?.startsWith('application/json')) data = JSON.parse(text);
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
  if (result.ack) {
    const [got, required] = result.ack.split('/').map(Number);
    parts.push(`acknowledged by ${plural(got, 'other node')} (${required} required)`);
  }
  if (result.passed) parts.push(`skipped: ${result.passed}`);
  return parts.join(' · ');
}

// The banner for a request that no node has served.
function explainOutage({ node, text, passed, status }) {
  if (status === 0) return ['bad', sentence(text), ''];
  const dead = nodesThatAre('dead');
  const paused = nodesThatAre('paused');
  if (dead.length === state.names.length) return ['bad', 'All nodes are dead.', 'Start them again. Their disks have the sessions.'];
  let remedy = '';
  if (dead.length > 0) remedy += ` Start ${list(dead)}.`;
  if (paused.length > 0) remedy += ` Resume ${list(paused)}.`;
  if (node !== null) {
    const hasNoCopy = state.mode === 'primary-backup' && dead.length >= 2 && state.holders.size === 0;
    return ['', `${node} cannot serve your session now.`, (hasNoCopy ? COPIES_KILLED : sentence(text)) + remedy];
  }
  if (passed.includes('is starting')) return ['', 'Starting …', `A node reads its disk, and waits for the nodes that ran last.${remedy}`];
  return ['', 'No node is available.', `${passed}.${remedy}`];
}

// Shows an answer, unless a newer one is shown already.
function show(result) {
  if (result.order < state.answered) return;
  const isChange = result.what !== 'read';
  if (result.status === 0 || result.status >= 500) {
    state.isWaiting = true;
    state.isUnconfirmed ||= isChange;
    return announce(...explainOutage(result));
  }
  if (!result.ok) return announce('bad', sentence(result.text), '');
  const isBannerOutdated = isChange || state.isWaiting || result.data.user !== state.session.user;
  if (state.killsUnderWay === 0) {
    if (state.kill && result.data && result.order > state.kill.sent) judgeKill(result);
    else if (state.isUnconfirmed && !isChange) announce('bad', 'Your last change was not confirmed.', 'The nodes serve again. Check your session below.');
    else if (isBannerOutdated) announce();
  }
  Object.assign(state, { answered: result.order, servedBy: result.node, isWaiting: false, isUnconfirmed: false });
  Picture.update(state.views, result.node);
  if (result.data) showSession(result.data);
}

function showSession(session) {
  // New buttons would lose the focus, and a click that has begun.
  if (JSON.stringify(session.cart) !== JSON.stringify(state.session?.cart)) showCart(session.cart);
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
  findHolders();
}

function showCart(cart) {
  const items = cart.map((item) => {
    const remove = element('button', { type: 'button', textContent: '✕', title: `Remove ${item}` });
    remove.setAttribute('aria-label', `Remove ${item}`);
    remove.addEventListener('click', async () => {
      expect({ ...expected(), cart: expected().cart.filter((other) => other !== item) });
      await ask('/shop/remove', { item });
      byId('item').focus();
    });
    return element('li', {}, element('span', { textContent: item }), remove);
  });
  const empty = element('li', { className: 'note', textContent: 'Your cart is empty.' });
  byId('cart').replaceChildren(...(items.length ? items : [empty]));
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
  let result = await request(path, fields, options);
  // Another tab has signed in or out, so this one has the form of an earlier session.
  if (fields && (result.status === 403 || result.status === 410)) {
    await ask('/shop/state');
    result = await request(path, fields, options);
  }
  show(result);
  if (fields && result.data) expect(result.data);
  note(result.node ?? '–', describe(result), { yours: true, failed: !result.ok });
  // After a logout, a new session begins.
  if (result.status === 204) await ask('/shop/state');
  return result;
}

// Reads the session without the visitor's asking, and so from the node that has served it last.
async function reread() {
  const result = await request('/shop/state', null, { node: state.servedBy ?? state.choice });
  show(result);
  return result;
}

let refreshing = false;
async function refresh() {
  if (refreshing || state.notice) return;
  refreshing = true;
  const wasWaiting = state.isWaiting || state.kill !== null;
  const result = await reread();
  if (result.ok && wasWaiting) note(result.node, describe(result), { yours: true });
  refreshing = false;
}

// Sends twenty concurrent requests: as this visitor, or as twenty new ones.
function crowd(asGuest) {
  const send = () => asGuest ? request('/shop/state', null, { asGuest }) : request('/shop/visit', {});
  return Promise.all(Array.from({ length: AT_ONCE }, send));
}

async function many(asGuest) {
  const before = asGuest ? null : await reread();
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
    if (after.ok) expect(after.data);
    if (before.ok && after.ok) text += `; your visits went from ${before.data.visits} to ${after.data.visits}`;
  }
  byId('many-result').textContent = `${text}.`;
  note('all', `${asGuest ? 'guests' : 'visits'}: ${text}`, { yours: true, failed: failed.length > 0 });
}

// ---- the kill -----------------------------------------------------------------------------

// What the session must still have after a kill. All tabs share it. The visitor's own removals
// leave it before they are sent, because they may take effect without an answer.
function expected() {
  return localStorage.expected ? JSON.parse(localStorage.expected) : EMPTY_SESSION;
}

function expect({ user, cart, visits }) {
  localStorage.expected = JSON.stringify({ user, cart, visits, at: Date.now() });
}

// What is in `before` but missing from `after`.
function lossesOf(before, after) {
  const lost = before.cart.filter((item) => !after.cart.includes(item));
  if (after.visits < before.visits) lost.push(plural(before.visits - after.visits, 'visit'));
  if (before.user !== null && after.user !== before.user) lost.unshift('your sign-in');
  return lost;
}

function explainLoss(down) {
  if (down.size === state.names.length) return 'A crash of all nodes loses the last second of writes, and everything if one of the last nodes stays dead.';
  if (state.mode === 'primary-backup' && down.size >= 2) return COPIES_KILLED;
  return 'A change is lost if every node that has acknowledged it is killed.';
}

// Says what the first answer after a kill lacks.
function judgeKill({ data, node }) {
  const { killed, down, at } = state.kill;
  const before = expected();
  const lost = lossesOf(before, data);
  state.kill = null;
  expect(data);
  if (lost.length) return announce('bad', `Lost: ${list(lost)}. Now on ${node}.`, explainLoss(down));
  const kept = [before.user !== null && 'still signed in', before.cart.length > 0 && 'cart intact'].filter(Boolean);
  let what = `${list([...killed])} ${killed.size === 1 ? 'was' : 'were'} killed`;
  if (down.size === state.names.length) what = 'All nodes were killed, and the sessions are back from disk';
  announce('good', sentence(`${kept.join(', ') || 'nothing lost'}, now on ${node}`),
    `${what}. ${node} answered ${Math.round(performance.now() - at)} ms later.`);
}

// Kills these nodes with `pressButton`, and lets the next answer decide what was lost.
async function kill(names, pressButton) {
  state.killsUnderWay += 1;
  // The session may have expired. After another kill, a difference is that kill's loss instead.
  if (state.killsUnderWay === 1 && !state.kill && !state.isWaiting) {
    const { data } = await reread();
    if (data) expect(data);
  }
  if (await pressButton()) {
    const killed = new Set([...state.kill?.killed ?? [], ...names]);
    const down = new Set([...state.kill?.down ?? [], ...names, ...nodesThatAre('dead', 'starting')]);
    state.kill = { killed, down, at: performance.now(), sent: state.sent };
  }
  state.killsUnderWay -= 1;
  if (state.kill) refresh();
}

function killNode(name) {
  return kill([name], () => act(name, 'kill'));
}

// Kills all nodes at once. They start again, and restore the sessions from their logs.
function fullStop() {
  announce('', 'Killing all nodes …', 'First your last change gets a second to reach their disks.');
  return kill(state.names, async () => {
    while (Date.now() < expected().at + LOG_DELAY_MS) await pause(POLL_MS);
    return press('all', '/demo/full-stop');
  });
}

async function startDead() {
  byId('kill').focus();
  await Promise.all(nodesThatAre('dead').map((name) => act(name, 'restart')));
}

// ---- the nodes ----------------------------------------------------------------------------

function act(name, action) {
  return press(name, `/demo/nodes/${name}/${action}`);
}

// Sends a request to the demo itself. Returns { text }, or { problem } if it has failed.
async function callDemo(method, path) {
  try {
    const answer = await fetch(path, { method, headers: { 'demo-token': TOKEN } });
    const text = (await answer.text()).trim();
    return answer.ok ? { text } : { problem: text };
  } catch {
    return { problem: 'the demo has ended: start it again, and open the address that it prints' };
  }
}

// Returns true if the demo has carried the action out.
async function press(name, path) {
  const { problem } = await callDemo('POST', path);
  await poll();
  if (!problem) return true;
  announce('bad', sentence(problem), '');
  note(name, problem, { failed: true });
  return false;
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
    onPress(made, () => made.dataset.action === 'kill' ? killNode(name) : act(name, made.dataset.action));
    return made;
  };
  return element('li', { id: `node-${name}` },
    element('div', { className: 'title' }, element('b', { textContent: name }), element('span', { className: 'state' })),
    element('div', { className: 'facts' }),
    element('div', { className: 'row' }, button('pause'), button('kill'), button('restart')));
}

function setButton(card, className, name, action, words, enabled) {
  const button = card.querySelector(`.${className}`);
  button.setAttribute('aria-disabled', String(!enabled));
  if (button.textContent === words) return;
  button.dataset.action = action;
  button.textContent = words;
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

function showNodes(nodes) {
  state.views = new Map(nodes.map((node) => [node.name, viewOf(node, nodes)]));
  for (const node of nodes) updateCard(node.name, node, state.views.get(node.name));
  const dead = nodesThatAre('dead');
  const mayKill = state.servedBy !== null && !dead.includes(state.servedBy) && !state.kill && state.killsUnderWay === 0;
  byId('kill').setAttribute('aria-disabled', String(!mayKill));
  byId('start').hidden = dead.length === 0 || state.notice !== '';
  byId('start').textContent = `Start ${list(dead)} again`;
  Picture.update(state.views, state.servedBy);
}

function showFleet(fleet) {
  state.startedAt = performance.now() - fleet.now_ms;
  if (state.names.length === 0) {
    state.mode = fleet.mode;
    byId('mode').textContent = `The mode is ${fleet.mode}: ${MODES[fleet.mode]}.`;
    buildNodes(fleet.nodes.map((node) => node.name));
  }
  showNodes(fleet.nodes);
  for (const event of fleet.events) {
    state.after = Math.max(state.after, event.number);
    note(event.node, event.text, { atMs: event.at_ms });
  }
  if (state.isWaiting || state.kill) refresh();
}

let polling = false;
async function poll() {
  if (polling) return;
  polling = true;
  const { text, problem = '' } = await callDemo('GET', `/demo/state?after=${state.after}`);
  polling = false;
  if (problem !== state.notice) {
    Object.assign(state, { notice: problem, kill: null, isWaiting: true });
    byId('notice').textContent = problem && sentence(problem);
    announce();
  }
  // No node outlives its demo.
  if (problem) showNodes(state.names.map((name) => ({ name, phase: 'dead' })));
  else showFleet(JSON.parse(text));
}

// ---- start --------------------------------------------------------------------------------

function listen(id, whenDone = () => {}) {
  const form = byId(id);
  form.addEventListener('submit', async (event) => {
    event.preventDefault();
    if (id === 'login' || id === 'logout') expect(EMPTY_SESSION);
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
  if (localStorage.filledIn !== TOKEN) expect(EMPTY_SESSION);
  await poll();
  while (!state.session) await pause(POLL_MS);
  if (localStorage.filledIn === TOKEN) return;
  localStorage.filledIn = TOKEN;
  if (state.session.user !== null) return;
  await crowd(true);
  await ask('/shop/login', { user: 'ada' });
  for (const item of ['apples', 'bread']) await ask('/shop/add', { item });
}

buildThemes();
announce();
listen('login', (form) => { form.reset(); byId('item').focus(); });
listen('logout', () => byId('user').focus());
listen('visit');
listen('add', (form) => { form.reset(); byId('item').focus(); });
onPress(byId('kill'), () => killNode(state.servedBy));
onPress(byId('start'), startDead);
onPress(byId('full-stop'), fullStop);
byId('twenty').addEventListener('click', () => many(false));
byId('guests').addEventListener('click', () => many(true));
// Another tab or window may have changed the session.
addEventListener('focus', refresh);
document.addEventListener('visibilitychange', () => document.hidden || refresh());
setInterval(poll, POLL_MS);
setInterval(findHolders, OWN_SESSION_MS);
begin();
