// The list of topics, and one topic with its subscriptions.

import { html, useState } from "./vendor/preact.js";
import { get, post, usePolling, useRates } from "./api.js";
import { Card, ErrorNote, PageHeader, Properties, QueueLink } from "./components.js";
import { NONE, formatCount, formatRate, formatTotal, route } from "./format.js";
import { BodyField, Checkbox, DialogButton, Field, FormDialog, splitList } from "./forms.js";
import { Table, countColumn, failureColumn, textColumn } from "./table.js";

const TOPIC_COLUMNS = [
  textColumn(
    "Topic",
    (row) => row.topic,
    ({ topic }) => html`<a class="name" href=${route("topic", topic)}>${topic}</a>`,
  ),
  countColumn("Published", "published"),
  countColumn("Rate", "rate", formatRate),
  countColumn("Undelivered", "waiting"),
  countColumn("Subscriptions", "subscriptions"),
  countColumn("Shard", "shard"),
];

function CreateTopicDialog({ onClose }) {
  async function create({ topic }) {
    await post("topic/create", { topic });
    location.hash = route("topic", topic);
  }
  return html`<${FormDialog}
    title="Create a topic"
    actions=${[["Create", create]]}
    onClose=${onClose}
  >
    <${Field} label="Name" name="topic" required />
  <//>`;
}

export function TopicsPage() {
  const [search, setSearch] = useState("");
  const rateOf = useRates();
  async function load() {
    const list = await get("topics", { search });
    for (const row of list.topics) row.rate = rateOf(row.topic, row.published);
    return list;
  }
  const { data, error } = usePolling(load, 1000, [search]);
  return html`
    <${PageHeader}
      title="Topics"
      summary=${data && formatTotal(data.topics.length, data.total, "topic")}
    >
      <${Field} label="Search" type="search" onInput=${(event) => setSearch(event.target.value)} />
      <${DialogButton} label="Create topic" class="primary" dialog=${CreateTopicDialog} />
    <//>
    <${ErrorNote} error=${error} />
    <${Card}>
      <${Table}
        label="Topics"
        columns=${TOPIC_COLUMNS}
        rows=${data?.topics}
        rowKey=${(row) => row.topic}
        empty=${search ? "No topic matches the search." : "There are no topics yet."}
      />
    <//>
  `;
}

function PublishDialog({ topic, onClose }) {
  async function publish(values) {
    const { id } = await post("topic/publish", { ...values, topic, tags: splitList(values.tags) });
    return `Message ${id} was published.`;
  }
  return html`<${FormDialog}
    title="Publish to ${topic}"
    actions=${[["Publish", publish]]}
    onClose=${onClose}
  >
    <div class="fields">
      <${BodyField} />
      <${Field} label="Tags, separated by commas" name="tags" />
      <${Field} label="Routing key" name="routing_key" />
    </div>
  <//>`;
}

function SubscribeDialog({ topic, onClose }) {
  async function subscribe(values) {
    const { secret } = await post("subscription/create", {
      ...values,
      topic,
      filters: splitList(values.filters),
    });
    if (!secret) return undefined;
    return html`
      <p>Webhooks are signed with this secret. Copy it now; it is not shown again.</p>
      <${Properties} pairs=${[["Secret", html`<code>${secret}</code>`]]} />
    `;
  }
  return html`<${FormDialog}
    title="Subscribe to ${topic}"
    actions=${[["Subscribe", subscribe]]}
    isFinal
    onClose=${onClose}
  >
    <div class="fields">
      <${Field} label="Name" name="name" required />
      <${Field} label="Queue or URL" name="endpoint" required />
      <${Field} label="Filter policy, in JSON" name="filter_policy" placeholder="none" />
      <${Checkbox} label="The policy looks at the body" name="filters_body" />
      <${Field} label="Filters of CMQ, separated by commas" name="filters" placeholder="none" />
      <${Field} label="Dead-letter queue" name="dead_letter_queue" placeholder="none" />
    </div>
  <//>`;
}

function UnsubscribeDialog({ topic, name, onClose }) {
  const remove = async () => void (await post("subscription/delete", { topic, name }));
  return html`<${FormDialog}
    title="Delete subscription ${name}"
    actions=${[["Delete", remove]]}
    onClose=${onClose}
  >
    <p>The messages that it has not delivered yet will be deleted.</p>
  <//>`;
}

function DeleteTopicDialog({ topic, onClose }) {
  async function remove() {
    await post("topic/delete", { topic });
    location.hash = route("topics");
  }
  return html`<${FormDialog}
    title="Delete ${topic}"
    actions=${[["Delete", remove]]}
    onClose=${onClose}
  >
    <p>A topic can be deleted when it has no subscriptions.</p>
  <//>`;
}

/** All that a message must match to reach a subscription. */
function describeFilters({ filters, filter_policy: policy, filters_body: filtersBody }) {
  const ofPolicy = policy && `${filtersBody ? "body" : "attributes"}: ${policy}`;
  return [ofPolicy, filters.join(", ")].filter(Boolean).join(" and ") || "all messages";
}

/** @param {string} topic */
const subscriptionColumns = (topic) => [
  textColumn("Subscription", (row) => row.name),
  {
    title: "Delivers to",
    class: "wrap",
    cell: ({ kind, endpoint }) =>
      kind === "queue" ? html`<${QueueLink} name=${endpoint} />` : endpoint,
  },
  { title: "Filters", class: "wrap", cell: describeFilters },
  countColumn("Undelivered", "waiting"),
  failureColumn("Failed", "given_up"),
  {
    title: "Dead-letter queue",
    cell: ({ dead_letter_queue: name }) => (name ? html`<${QueueLink} name=${name} />` : NONE),
  },
  { title: "Problem", class: "wrap", cell: (row) => row.blocked || NONE },
  {
    title: "Actions",
    cell: ({ name }) =>
      html`<${DialogButton}
        label="Delete"
        description="Delete subscription ${name}"
        class="danger"
        dialog=${UnsubscribeDialog}
        topic=${topic}
        name=${name}
      />`,
  },
];

export function TopicPage({ params: [topic = ""] }) {
  const { data, error } = usePolling(() => get("topic", { topic }), 1000);
  const summary =
    data &&
    `${formatCount(data.published)} published, ${formatTotal(data.subscriptions.length, data.subscriptions_total, "subscription")}, shard ${data.shard}`;
  return html`
    <${PageHeader}
      title=${topic}
      parent=${{ title: "Topics", href: route("topics") }}
      summary=${summary}
    >
      <${DialogButton} label="Publish" dialog=${PublishDialog} topic=${topic} />
      <${DialogButton} label="Add subscription" dialog=${SubscribeDialog} topic=${topic} />
      <${DialogButton} label="Delete" class="danger" dialog=${DeleteTopicDialog} topic=${topic} />
    <//>
    <${ErrorNote} error=${error} />
    <${Card} title="Subscriptions">
      <${Table}
        label="Subscriptions"
        columns=${subscriptionColumns(topic)}
        rows=${data?.subscriptions}
        rowKey=${(row) => row.name}
        empty="There are no subscriptions yet."
      />
    <//>
  `;
}
