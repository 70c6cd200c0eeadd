// The list of topics, and one topic with its subscriptions.

import { html, useState } from "./vendor/preact.js";
import { get, post, usePolling, useRates } from "./api.js";
import { Card, ErrorNote, PageHeader, Properties, QueueLink } from "./components.js";
import { NONE, formatCount, formatRate, formatTotal, route } from "./format.js";
import {
  BodyField,
  Checkbox,
  CmqFields,
  DialogButton,
  Field,
  FormDialog,
  splitList,
  withAttributeLines,
} from "./forms.js";
import { Table, countColumn, failureColumn, textColumn } from "./table.js";

const TOPIC_COLUMNS = [
  textColumn(
    "Topic",
    (row) => row.topic,
    ({ topic }) => html`<a class="name" href=${route("topic", topic)}>${topic}</a>`,
  ),
  countColumn("Published", "published"),
  countColumn("Rate", "rate", formatRate),
  countColumn("Waiting", "waiting"),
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

/** Whether the topic has routing keys, or a subscription filters by tags. */
const hasCmqFilters = (details) =>
  Boolean(details?.has_routing_keys || details?.subscriptions.some((it) => it.filters.length > 0));

function PublishDialog({ topic, details, onClose }) {
  async function publish(values) {
    const message = { ...withAttributeLines(values), topic, tags: splitList(values.tags) };
    return `Message ${(await post("topic/publish", message)).id} was published.`;
  }
  const ofFifo = html`
    <${Field} label="MessageGroupId" name="group" required />
    <${Field} label="MessageDeduplicationId" name="dedup_id" />
  `;
  const ofCmq = details?.has_routing_keys
    ? html`<${Field} label="Routing key" name="routing_key" />`
    : html`<${Field} label="Tags, separated by commas" name="tags" />`;
  return html`<${FormDialog}
    title="Publish to ${topic}"
    actions=${[["Publish", publish]]}
    onClose=${onClose}
  >
    <div class="fields">
      <${BodyField} />
      <${Field} label="Attributes" name="attributes" placeholder="name=value, …" />
      ${topic.endsWith(".fifo") && ofFifo} ${hasCmqFilters(details) && ofCmq}
    </div>
  <//>`;
}

/** What a subscriber gets, by the name of the format. */
const FORMATS = {
  sns: "notification of SNS",
  "sns-raw": "raw message",
  body: "body as a signed webhook",
  cmq: "JSON of CMQ",
};

/** Every format but one gives a queue the raw message. */
const describeFormat = ({ kind, format }) =>
  FORMATS[kind === "queue" && format !== "sns" ? "sns-raw" : format];

function SubscribeDialog({ topic, details, onClose }) {
  const option = ([name, text]) => html`<option value=${name}>${text}</option>`;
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
      <label class="field full"
        >Format<select name="format">
          ${Object.entries(FORMATS).map(option)}
        </select></label
      >
      <${Field} label="Filter policy, in JSON" name="filter_policy" placeholder="none" />
      <${Checkbox} label="The policy looks at the body" name="filters_body" />
      <${Field} label="Dead-letter queue" name="dead_letter_queue" placeholder="none" />
    </div>
    <${CmqFields} isUsed=${hasCmqFilters(details)}>
      <${Field} label="Filters, separated by commas" name="filters" placeholder="none" />
    <//>
  <//>`;
}

function UnsubscribeDialog({ topic, name, onClose }) {
  const remove = async () => void (await post("subscription/delete", { topic, name }));
  return html`<${FormDialog}
    title="Delete subscription ${name}"
    actions=${[["Delete", remove]]}
    onClose=${onClose}
  >
    <p>
      It gets no new messages. Those that wait are still delivered, unless that fails for a minute
      or the subscription is paused.
    </p>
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
  { ...textColumn("Subscription", (row) => row.name), class: "wrap" },
  {
    title: "Delivers to",
    class: "wrap",
    cell: ({ kind, endpoint }) =>
      kind === "queue" ? html`<${QueueLink} name=${endpoint} />` : endpoint,
  },
  {
    title: "Delivery",
    class: "wrap",
    cell: (row) => [describeFormat(row), row.delivery_policy].filter(Boolean).join("; "),
  },
  { title: "Filters", class: "wrap", cell: describeFilters },
  countColumn("Waiting", "waiting"),
  failureColumn("Undeliverable", "given_up"),
  {
    title: "DLQ",
    cell: ({ dead_letter_queue: name }) => (name ? html`<${QueueLink} name=${name} />` : NONE),
  },
  {
    title: "Problem",
    class: "wrap",
    cell: (row) => row.blocked || (row.is_confirmed ? NONE : "not confirmed"),
  },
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
      <${DialogButton} label="Publish" dialog=${PublishDialog} topic=${topic} details=${data} />
      <${DialogButton}
        label="Add subscription"
        dialog=${SubscribeDialog}
        topic=${topic}
        details=${data}
      />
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
