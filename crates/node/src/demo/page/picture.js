'use strict';
// The picture: the nodes, the visitor, and what moves between them.

const Picture = (() => {
  const DOTS_MAX = 120;
  const ARC_MAX = 4;
  const GOLDEN_ANGLE = Math.PI * (3 - Math.sqrt(5));
  const reducedMotion = matchMedia('(prefers-reduced-motion: reduce)');
  const narrow = matchMedia('(max-width: 56rem)');
  const svg = document.getElementById('picture');
  const nodes = new Map();   // name → { x, y, group, halo, dots, count, badgeText, way, links }
  let radius = 60;
  let visitor = { x: 0, y: 0 };
  let moving = svg;          // requests and copies on their way, below the nodes
  let latest = [new Map(), null];

  function make(tag, attributes, parent) {
    const element = document.createElementNS('http://www.w3.org/2000/svg', tag);
    for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
    parent.append(element);
    return element;
  }

  // A few nodes form an arc above the visitor, so that no node hides the link between two others.
  // The arc is flat on a phone, where the picture shares the screen with the buttons. Many nodes
  // form a circle around the visitor. Sets the size of the picture as well.
  function arrange(total) {
    const isArc = total <= ARC_MAX;
    const [gap, rise, drop] = narrow.matches ? [40, 34, 110] : [90, 170, 154];
    radius = isArc ? 60 : 38;
    visitor = { x: 0, y: isArc ? drop : 0 };
    const positions = Array.from({ length: total }, (_, index) => {
      const angle = Math.PI * (2 * index / total - .5);
      if (!isArc) return { x: 210 * Math.cos(angle), y: 180 * Math.sin(angle) };
      const offset = index - (total - 1) / 2;
      return { x: offset * (2 * radius + gap), y: -rise * (1 - (2 * offset / Math.max(total - 1, 1)) ** 2) };
    });
    const xs = positions.map(({ x }) => x), ys = positions.map(({ y }) => y), edge = radius + 20;
    const [left, top] = [Math.min(...xs) - edge, Math.min(...ys) - edge];
    const bottom = Math.max(visitor.y + 38, Math.max(...ys) + edge);
    svg.setAttribute('viewBox', `${left} ${top} ${Math.max(...xs) + edge - left} ${bottom - top}`);
    return positions;
  }

  // Builds everything once; `update` changes it.
  function build(names) {
    svg.replaceChildren();
    nodes.clear();
    svg.classList.toggle('crowded', names.length > ARC_MAX);
    const positions = arrange(names.length);
    const links = make('g', {}, svg), ways = make('g', {}, svg);
    moving = make('g', {}, svg);
    const line = (kind, a, b, parent) => make('line', { class: kind, x1: a.x, y1: a.y, x2: b.x, y2: b.y }, parent);
    names.forEach((name, i) => {
      const node = buildNode(name, positions[i]);
      node.way = line('way', visitor, positions[i], ways);
      node.links = new Map(names.slice(0, i).map((other, j) => [other, line('link', positions[j], positions[i], links)]));
      nodes.set(name, node);
    });
    buildVisitor();
  }

  function buildNode(name, { x, y }) {
    const group = make('g', { class: 'node', transform: `translate(${x} ${y})` }, svg);
    const halo = make('circle', { class: 'halo', r: radius + 14 }, group);
    make('circle', { class: 'body', r: radius }, group);
    const dots = make('g', {}, group);
    make('circle', { class: 'own', cy: -radius * .58, r: 9 }, group);
    make('text', { class: 'name' }, group).textContent = name;
    const count = make('text', { class: 'count', y: radius + 25 }, group);
    const badge = make('g', { class: 'badge', transform: `translate(0 ${-radius})` }, group);
    make('rect', { x: -58, y: -14, width: 116, height: 28, rx: 14 }, badge);
    const badgeText = make('text', {}, badge);
    return { x, y, group, halo, dots, count, badgeText, shown: '' };
  }

  function buildVisitor() {
    const you = make('g', { class: 'you', transform: `translate(${visitor.x} ${visitor.y})` }, svg);
    make('rect', { x: -38, y: -28, width: 76, height: 56, rx: 8 }, you);
    make('line', { x1: -38, y1: -12, x2: 38, y2: -12 }, you);
    for (const x of [-28, -19, -10]) make('circle', { cx: x, cy: -20, r: 2.6 }, you);
    make('text', { y: 8 }, you).textContent = 'you';
  }

  // One dot for each session, in a spiral around the name.
  function drawDots(node, held) {
    if (node.shown === held) return;
    node.shown = held;
    node.dots.replaceChildren();
    const total = Math.min(held, DOTS_MAX);
    const inner = 29, outer = radius - 7;
    const step = (outer * outer - inner * inner) / Math.max(total, 36);
    for (let index = 0; index < total; index++) {
      const distance = Math.sqrt(inner * inner + step * (index + .5));
      const angle = Math.PI / 2 + index * GOLDEN_ANGLE;
      make('circle', {
        class: 'session', cx: distance * Math.cos(angle), cy: distance * Math.sin(angle),
        r: total > 60 ? 2.3 : 3.2,
      }, node.dots);
    }
  }

  // `views`: name → { look, words, held, holdsOwn, badge, down: names of peers it has no link to }.
  // `servedBy`: the node that answered the visitor last.
  function update(views, servedBy) {
    latest = [views, servedBy];
    for (const [name, view] of views) {
      const node = nodes.get(name);
      if (!node) continue;
      const marks = [view.look, view.badge && 'behind', view.holdsOwn && 'holds-own'];
      node.group.setAttribute('class', ['node', ...marks.filter(Boolean)].join(' '));
      node.count.textContent = view.words;
      node.badgeText.textContent = view.badge;
      // The visitor's own session has a dot of its own.
      drawDots(node, view.held - (view.holdsOwn ? 1 : 0));
      node.way.setAttribute('class', name === servedBy && view.look !== 'dead' ? 'way serving' : 'way');
      for (const [other, link] of node.links) {
        const isDown = view.down.has(other) || views.get(other)?.down.has(name);
        link.setAttribute('class', isDown ? 'link down' : 'link');
      }
    }
  }

  function travel(kind, from, to, duration, size) {
    const dot = make('circle', { class: kind, r: size }, moving);
    const at = ({ x, y }) => ({ transform: `translate(${x}px, ${y}px)` });
    const move = dot.animate([at(from), at(to)], { duration, easing: 'ease-in-out', fill: 'both' });
    return move.finished.finally(() => dot.remove());
  }

  // A node has answered: the request, the halo, and after a write its copies to the other nodes.
  async function served(name, isWrite, views) {
    const node = nodes.get(name);
    if (!node || reducedMotion.matches) return;
    await travel('request', visitor, node, 260, 8);
    node.halo.animate([{ opacity: .55 }, { opacity: 0 }], { duration: 900, easing: 'ease-out' });
    travel('request', node, visitor, 320, 6);
    if (!isWrite) return;
    for (const [other, { x, y }] of nodes) {
      const isReached = other !== name && views.get(other)?.look === 'up';
      if (isReached) travel('copy', node, { x, y }, 420, 5);
    }
  }

  narrow.addEventListener('change', () => {
    build([...nodes.keys()]);
    update(...latest);
  });
  return { build, update, served };
})();
