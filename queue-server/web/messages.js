// The list of a queue's messages. It receives none of them.

import { html, useState } from "../../vendor/preact.js";
import { get, usePolling } from "./api.js";
import { Card, ErrorNote, FailureCount, Pager, Table, countColumn } from "./components.js";
import { NONE, formatBody, formatDuration, route } from "./format.js";
import { Field, formValues } from "./forms.js";

const PAGE_SIZE = 20;
const STATES = {
  visible: "Visible",
  leased: "In flight",
  delayed: "Delayed",
  half: "Uncommitted",
  rewindable: "Rewindable",
};

function source({ origin, published }) {
  if (origin) return `${origin.queue}, ${origin.reason}`;
  return published ? `topic ${published.topic}` : NONE;
}

/** @param {string} queue @param {number} now */
const columns = (queue, now) => [
  {
    title: "Message",
    cell: ({ id }) => html`<a class="name" href=${route("message", queue, id)}>${id}</a>`,
  },
  {
    title: "Body",
    class: "wrap",
    cell: ({ body }) => html`<span class="excerpt">${formatBody(body)}</span>`,
  },
  { title: "Age", class: "number", cell: (message) => formatDuration(now - message.enqueued_ms) },
  {
    title: "Due in",
    class: "number",
    cell: ({ due_ms: due }) => (due ? formatDuration(due - now) : NONE),
  },
  countColumn("Receives", "times_received"),
  {
    title: "Failures",
    class: "number",
    cell: (message) => html`<${FailureCount} count=${message.times_failed} />`,
  },
  { title: "Source", cell: source },
];

export function MessageList({ queue }) {
  const [query, setQuery] = useState({ state: "visible", after: "" });
  const { data, error } = usePolling(
    () => get("messages", { queue, limit: PAGE_SIZE, ...query }),
    1500,
    [query],
  );
  const stateButton = ([state, title]) =>
    html`<button
      type="button"
      aria-pressed=${state === query.state}
      onClick=${() => setQuery({ ...query, state, after: "" })}
    >
      ${title}
    </button>`;
  function search(event) {
    event.preventDefault();
    setQuery({ ...formValues(event.target), state: query.state, after: "" });
  }
  // A search scans a limited number of messages for each page.
  const empty = data?.next
    ? "No match so far. The next page continues the search."
    : "No messages.";
  return html`
    <${Card}>
      <div class="toolbar">
        <h2 class="grow">Messages</h2>
        <div class="segmented" role="group" aria-label="State">
          ${Object.entries(STATES).map(stateButton)}
        </div>
      </div>
      <form class="filter" onSubmit=${search}>
        <${Field} label="Body contains" name="body" type="search" maxlength="256" />
        <${Field} label="Header name" name="header_name" type="search" />
        <${Field} label="Header value" name="header_value" type="search" />
        <${Field} label="Dead letters of queue" name="origin" type="search" />
        <button type="submit">Search</button>
      </form>
      <${ErrorNote} error=${error} />
      <${Table}
        label="Messages"
        columns=${columns(queue, data?.now_ms)}
        rows=${data?.messages}
        rowKey=${(row) => row.id}
        empty=${empty}
      />
      <${Pager}
        after=${query.after}
        next=${data?.next}
        onChange=${(after) => setQuery({ ...query, after })}
      />
    <//>
  `;
}
