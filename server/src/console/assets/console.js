// Keeps a page live, and asks before anything is changed. The node renders all markup; this file makes none.
'use strict';

// A node tells the cluster's health about twice a second. After this silence, in milliseconds, it counts as lost.
const SILENCE_MAX = 4000;
// How long it is said that an action was done.
const DONE_SHOWN = 5000;

const root = document.documentElement;
const $ = (id) => document.getElementById(id);

// Before anything is drawn, so that nothing flashes.
if (localStorage.theme) root.dataset.theme = localStorage.theme;

// A button never becomes one that does something else.
const identity = (node) => `${node.nodeName} ${node.id} ${node.dataset?.url}`;

// Makes the children of `shown` like those of `wanted`. What is alike stays, and with it focus, selection and typed text.
function mend(shown, wanted) {
  const children = [...wanted.childNodes];
  children.forEach((child, at) => {
    let old = shown.childNodes[at];
    while (old && identity(old) !== identity(child)) old = old.nextSibling;
    if (!old) return shown.insertBefore(child, shown.childNodes[at] ?? null);
    while (shown.childNodes[at] !== old) shown.childNodes[at].remove();
    if (old.isEqualNode(child)) return;
    if (old.nodeType !== Node.ELEMENT_NODE) return void (old.data = child.data);
    for (const name of old.getAttributeNames()) if (!child.hasAttribute(name)) old.removeAttribute(name);
    for (const { name, value } of child.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    mend(old, child);
  });
  while (shown.childNodes.length > children.length) shown.lastChild.remove();
}

// Follows the page's events while it is seen and not frozen. A browser has few connections for each node.
function keepLive() {
  let events, silence;
  const lost = (is) => {
    $('lost').hidden = !is;
    root.classList.toggle('stale', is);
  };
  const expect = () => {
    clearTimeout(silence);
    silence = setTimeout(() => (lost(true), follow()), SILENCE_MAX);
  };
  const follow = () => {
    events?.close();
    clearTimeout(silence);
    if (document.hidden || $('freeze').ariaPressed === 'true') return;
    events = new EventSource(`live/${location.pathname.split('/').pop()}${location.search}`);
    events.onerror = () => lost(true);
    // The credential is no longer valid, or has fewer rights. The node then shows the login form, or reloads the page.
    events.addEventListener('problem', () => location.reload());
    for (const part of ['health', 'sheet']) {
      events.addEventListener(part, ({ data }) => {
        const parsed = document.createElement('template');
        parsed.innerHTML = data;
        mend($(part), parsed.content);
        root.dataset.live = '';
        lost(false);
        expect();
      });
    }
    expect();
  };
  $('freeze').onclick = () => {
    $('freeze').ariaPressed = String(root.classList.toggle('frozen'));
    follow();
  };
  document.addEventListener('visibilitychange', follow);
  follow();
}

// Text as one word for a shell.
const quoted = (text) => `'${text.replaceAll("'", "'\\''")}'`;

// Asks whether what a button says is to be done. The page may change meanwhile: what was asked is what is done.
function ask(button) {
  const { title, consequence, method, url, command, lastWords, asks } = button.dataset;
  const [dialog, reason, problem, go] = ['confirm', 'confirm-reason', 'confirm-problem', 'confirm-do'].map($);
  const [hasReason, hasPayload] = [asks === 'reason', asks === 'payload'];
  $('confirm-title').textContent = `${title}?`;
  $('confirm-consequence').textContent = consequence;
  $('confirm-asks').hidden = reason.disabled = asks === undefined;
  $('confirm-asks').firstChild.textContent = hasPayload ? 'Payload ' : 'Reason, reported to the holder ';
  go.textContent = title.split(' ')[0] === button.textContent ? button.textContent : 'Confirm';
  go.className = button.classList.contains('destroys') ? 'main destroys' : 'main';
  go.disabled = false;
  problem.hidden = true;
  reason.value = '';
  reason.oninput = () => {
    const why = hasReason ? ` --reason=${quoted(reason.value)}` : '';
    const input = hasPayload ? `printf %s ${quoted(reason.value)} | ` : '';
    $('confirm-command').textContent = `${input}tercet -s ${document.body.dataset.server} ${command}${why} ${lastWords}`;
  };
  reason.oninput();
  const submit = (dialog.firstElementChild.onsubmit = async (event) => {
    event.preventDefault();
    go.disabled = true;
    const target = hasReason ? `${url}&reason=${encodeURIComponent(reason.value)}` : url;
    const failure = await call(method, target, hasPayload ? new Blob([reason.value]) : undefined);
    // The dialog may be closed by now, or ask about something else.
    const isShown = dialog.open && dialog.firstElementChild.onsubmit === submit;
    if (isShown) go.disabled = false;
    if (failure && isShown) {
      problem.textContent = failure;
      problem.hidden = false;
      return;
    }
    if (isShown) dialog.close();
    const told = ($('done').textContent = failure ? `${title}: ${failure}` : `Done: ${title}`);
    setTimeout(() => $('done').textContent === told && $('done').replaceChildren(), DONE_SHOWN);
  });
  dialog.showModal();
}

// Calls the HTTP API. Gives what went wrong, if anything did.
async function call(method, url, body) {
  try {
    const answer = await fetch(url, { method, body });
    return answer.ok ? null : ((await answer.json()).detail ?? answer.statusText);
  } catch {
    return 'The node did not respond, so the outcome is unknown. Check before you repeat the action.';
  }
}

document.addEventListener('DOMContentLoaded', () => {
  $('freeze').hidden = $('theme').hidden = false;
  $('theme').onclick = () => {
    const system = matchMedia('(prefers-color-scheme: dark)').matches ? 'dark' : 'light';
    localStorage.theme = root.dataset.theme = (root.dataset.theme ?? system) === 'dark' ? 'light' : 'dark';
  };
  $('confirm-cancel').onclick = () => $('confirm').close();
  $('sheet').addEventListener('click', ({ target }) => target.matches('.act') && ask(target));
  document.onkeydown = (event) => {
    const search = document.querySelector('[type=search]');
    if (event.key !== '/' || !search || event.target.matches('input') || $('confirm').open) return;
    event.preventDefault();
    search.select();
  };
  keepLive();
});
