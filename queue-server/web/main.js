// The frame of the console: navigation, routing by the URL's fragment, and the cluster's health.

import { html, render, useEffect, useLayoutEffect, useRef, useState } from "./vendor/preact.js";
import { get, onSessionEnd, thisCluster, usePolling, useRates } from "./api.js";
import { AttentionPage } from "./attention.js";
import { AuditPage } from "./audit.js";
import { ClusterPage } from "./cluster.js";
import { ErrorNote } from "./components.js";
import { nodeName, route } from "./format.js";
import { KeysPage } from "./keys.js";
import { MessagePage } from "./message.js";
import { QueuePage } from "./queue.js";
import { QueuesPage } from "./queues.js";
import { QuotasPage } from "./quotas.js";
import { SignedInKey, SignInPage } from "./sign-in.js";
import { TopicPage, TopicsPage } from "./topics.js";

/** Short enough to show a failed node within a second. */
const POLL_INTERVAL_MS = 400;
const POLL_TIMEOUT_MS = 900;
const THEME_KEY = "tercet-theme";

/** Pages by the first segment of their route. Those without a `tab` are tabs themselves. */
const PAGES = new Map([
  ["", { title: "Overview", component: AttentionPage }],
  ["queues", { title: "Queues", component: QueuesPage }],
  ["queue", { title: "Queue", component: QueuePage, tab: "queues" }],
  ["message", { title: "Message", component: MessagePage, tab: "queues" }],
  ["topics", { title: "Topics", component: TopicsPage }],
  ["topic", { title: "Topic", component: TopicPage, tab: "topics" }],
  ["cluster", { title: "Cluster", component: ClusterPage }],
  ["quotas", { title: "Quotas", component: QuotasPage }],
  ["keys", { title: "Keys", component: KeysPage, needsAdmin: true }],
  ["audit", { title: "Consistency", component: AuditPage, needsAdmin: true }],
]);

/** The page's name and its parameters. An invalid route opens the first page. @param {string} hash */
function parseRoute(hash) {
  try {
    const segments = hash.replace(/^#\/?/, "").split("/").map(decodeURIComponent);
    return PAGES.has(segments[0]) ? segments : [""];
  } catch {
    return [""];
  }
}

async function loadCluster(rateOf) {
  const cluster = await get("cluster", {}, POLL_TIMEOUT_MS);
  thisCluster.name = cluster.name ?? location.host;
  thisCluster.url = cluster.public_url ?? location.origin;
  for (const shard of cluster.shards) {
    shard.rate = shard.committed && rateOf(shard.shard, shard.committed);
  }
  return cluster;
}

/** The last known state, with the node that serves this page marked as down. */
function withOwnNodeDown(cluster) {
  const mark = (node) => (node.node === cluster.served_by ? { ...node, is_up: false } : node);
  const reasons = [
    `node ${nodeName(cluster, cluster.served_by)}, which serves this page, does not respond`,
  ];
  return { ...cluster, nodes: cluster.nodes.map(mark), health: "disconnected", reasons };
}

const healthOf = (cluster) =>
  cluster?.is_unreachable ? "unreachable" : (cluster?.health ?? "loading");

function ThemeSelect() {
  // Browsers that block storage throw on every access.
  const [theme, setTheme] = useState(() => {
    try {
      return localStorage.getItem(THEME_KEY) ?? "";
    } catch {
      return "";
    }
  });
  useLayoutEffect(() => {
    document.documentElement.dataset.theme = theme;
    try {
      localStorage.setItem(THEME_KEY, theme);
    } catch {
      // The choice lasts until the page is closed.
    }
  }, [theme]);
  return html`<label
    >Theme
    <select value=${theme} onChange=${(event) => setTheme(event.target.value)}>
      <option value="">System</option>
      <option value="light">Light</option>
      <option value="dark">Dark</option>
    </select>
  </label>`;
}

function Console() {
  const [hash, setHash] = useState(location.hash);
  const main = useRef(/** @type {HTMLElement | null} */ (null));
  // A plain effect waits for the first paint, and would miss a link that is followed before it.
  useLayoutEffect(() => {
    const showPage = () => {
      setHash(location.hash);
      // Keyboard users continue at the top of the new page.
      main.current?.focus({ preventScroll: true });
      scrollTo(0, 0);
    };
    addEventListener("hashchange", showPage);
    return () => removeEventListener("hashchange", showPage);
  }, []);
  const [name, ...params] = parseRoute(hash);
  const page = PAGES.get(name);
  useEffect(() => {
    document.title = [params.join(" / "), page?.title, thisCluster.name, "Tercet console"]
      .filter(Boolean)
      .join(" · ");
  }, [hash, thisCluster.name]);

  const rateOf = useRates();
  const { data, error } = usePolling(() => loadCluster(rateOf), POLL_INTERVAL_MS);
  const cluster = data && error ? withOwnNodeDown(data) : data;
  const health = error ? "disconnected" : healthOf(cluster);
  const tabs = [...PAGES]
    .filter(([, { tab, needsAdmin }]) => !tab && (!needsAdmin || cluster?.caller.is_admin))
    .map(([tab, { title }]) => {
      const isCurrent = tab === (page?.tab ?? name);
      return html`<a href=${route(tab)} aria-current=${isCurrent ? "page" : undefined}
        >${title}</a
      >`;
    });
  // The fragment is the route, so the link must not change it.
  const skip = (event) => {
    event.preventDefault();
    main.current?.focus();
  };
  return html`
    <header>
      <a class="skip" href="#main" onClick=${skip}>Skip to the content</a>
      <a class="brand" href="#/"
        ><img src="/console/icon.svg" alt="" width="26" height="26" />Tercet</a
      >
      <span class="cluster-name">${thisCluster.name}</span>
      <nav aria-label="Console">${tabs}</nav>
      <span class="health ${health}" role="status" aria-label="Health of the cluster"
        >${health}</span
      >
      <${SignedInKey} caller=${cluster?.caller} />
    </header>
    <main id="main" tabindex="-1" ref=${main}>
      ${cluster?.is_test_server && html`<p class="note warn">This is a test server. Do not use it in production: anyone who can reach it has full access, and its messages are not replicated.</p>`}
      <${ErrorNote} error=${!data && error} />
      ${data && error && html`<p class="note bad" role="alert">The node that serves this page does not respond, so the data may be out of date. Wait, or open the console of another node.</p>`}
      <${page?.component} key=${hash} params=${params} cluster=${cluster} />
    </main>
    <footer>
      <span>${cluster && `Served by node ${nodeName(cluster, cluster.served_by)}`}</span>
      <${ThemeSelect} />
    </footer>
  `;
}

/** The sign-in page replaces the console, which stops all polling. */
function App() {
  // Why the last session has ended; null unless a key pair is needed.
  const [reason, setReason] = useState(/** @type {string | null} */ (null));
  useLayoutEffect(() => onSessionEnd(setReason), []);
  if (reason === null) return html`<${Console} />`;
  return html`<${SignInPage} reason=${reason} onSignedIn=${() => setReason(null)} />`;
}

render(html`<${App} />`, /** @type {HTMLElement} */ (document.getElementById("app")));
