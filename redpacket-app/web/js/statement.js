// The statement: the entries of the wallet by month and category, their details, search and CSV.

import { html, useState } from "../vendor/preact.js";
import { get, getAll } from "./api.js";
import { decimal, fullTime, monthName, shortTime, signed, yuan } from "./format.js";
import { showToast } from "./state.js";
import { ERROR, errorText, t } from "./text.js";
import { Field, Loading, Row, Screen, Select, downloadFile, useLoad, usePages } from "./ui.js";

/** Months that can be chosen. Older entries are under "All months". */
const MONTHS = 36;
const CATEGORIES = ["packets", "orders", "transfers"];

/** The filter survives a visit to an entry. */
let lastFilter = { month: "", category: "", search: "" };

/** The start of the month that is `back` months before the current one, in local time. */
function monthStart(back) {
  const now = new Date();
  return new Date(now.getFullYear(), now.getMonth() - back).getTime();
}

function queryOf({ month, category }) {
  const query = { category, limit: 100 };
  if (month === "") return query;
  return { ...query, from_ms: monthStart(Number(month)), before_ms: monthStart(Number(month) - 1) };
}

const kindOf = (line) => t(`entry_${line.kind}`);

function titleOf(line) {
  if (line.kind === "share_received" && line.sender_name) return t("packetFrom", line.sender_name);
  return [kindOf(line), line.merchant_name, line.title].filter(Boolean).join(" · ");
}

function matches(line, search) {
  const texts = [titleOf(line), line.title, line.order_number, decimal(line.amount_fen)];
  const wanted = search.trim().toLowerCase();
  const isId = [line.order, line.transfer].includes(wanted);
  return isId || texts.some((text) => text.toLowerCase().includes(wanted));
}

/** Quotes text from other users, so that a spreadsheet does not run it as a formula. */
const csvText = (text) => `"${text.replace(/^[\s=+\-@]/, "'$&").replaceAll('"', '""')}"`;

async function exportCsv(filter) {
  const lines = await getAll("/api/statement", "lines", queryOf(filter));
  const rows = lines
    .filter((line) => matches(line, filter.search))
    .map((line) => [
      new Date(line.booked_ms).toISOString(),
      line.kind,
      csvText(line.title),
      csvText(line.sender_name),
      csvText(line.merchant_name),
      decimal(line.amount_fen),
      decimal(line.balance_fen),
      csvText(line.order_number || line.order),
      line.transfer,
    ]);
  const header = "time,kind,title,sender,merchant,amount,balance,order,transaction";
  // Excel needs the byte order mark to read UTF-8.
  downloadFile("statement.csv", "text/csv", `\uFEFF${[header, ...rows].join("\r\n")}\r\n`);
}

/** The search filters loaded lines. Further pages load as long as the end of the list is visible. */
function Lines({ filter }) {
  const { first, items, footer } = usePages("/api/statement", "lines", queryOf(filter));
  const months = new Map();
  for (const line of items.filter((line) => matches(line, filter.search))) {
    const month = monthName(line.booked_ms);
    if (!months.has(month)) months.set(month, []);
    months.get(month).push(line);
  }
  const row = (line) => html`
    <${Row}
      key=${line.number}
      to="entry/${line.number}"
      title=${titleOf(line)}
      detail=${shortTime(line.booked_ms)}
    >
      <b class=${line.amount_fen > 0 ? "gold" : ""}>${signed(line.amount_fen)}</b>
      <small>${t("balance")} ${decimal(line.balance_fen)}</small>
    <//>
  `;
  return html`
    ${[...months].map(
      ([month, lines]) =>
        html`<h2>${month}</h2>
          <ul class="list">
            ${lines.map(row)}
          </ul>`,
    )}
    ${first && !footer && months.size === 0 && html`<p class="empty" role="status">${t("noEntries")}</p>`}
    ${footer}
  `;
}

export function Statement() {
  const [filter, setFilter] = useState(lastFilter);
  const set = (name) => (value) => setFilter((lastFilter = { ...filter, [name]: value }));
  const months = Array.from({ length: MONTHS }, (_, back) => [back, monthName(monthStart(back))]);
  const categories = CATEGORIES.map((category) => [category, t(category)]);
  const download = () => exportCsv(filter).catch((error) => showToast(errorText(error)));
  return html`
    <${Screen}
      title=${t("statement")}
      back="wallet"
      action=${html`<button class="tool" onClick=${download}>${t("exportCsv")}</button>`}
    >
      <div class="list" role="search">
        <${Select}
          label=${t("month")}
          value=${filter.month}
          options=${[["", t("all")], ...months]}
          onChange=${set("month")}
        />
        <${Select}
          label=${t("category")}
          value=${filter.category}
          options=${[["", t("all")], ...categories]}
          onChange=${set("category")}
        />
        <${Field}
          label=${t("search")}
          type="search"
          placeholder=${t("searchHint")}
          value=${filter.search}
          onInput=${(event) => set("search")(event.target.value)}
        />
      </div>
      <${Lines} key="${filter.month}/${filter.category}" filter=${filter} />
    <//>
  `;
}

export function Entry({ args: [number] }) {
  const { data, error } = useLoad(() => get("/api/statement", { cursor: number, limit: 1 }));
  const line = data?.lines.find((line) => String(line.number) === number);
  const orderNumber = line?.order_number || line?.order;
  const facts =
    line &&
    [
      ["category", kindOf(line)],
      ["merchant", line.merchant_name],
      [line.packet ? "greeting" : "subject", line.title],
      ["time", fullTime(line.booked_ms)],
      ["balanceAfter", yuan(line.balance_fen)],
      ["orderNumber", orderNumber !== line.transfer && orderNumber],
      ["transactionId", line.transfer],
    ].filter(([, value]) => value);
  return html`
    <${Screen} title=${t("entry")} back="statement">
      ${
        line
          ? html`
              <div class="summary">
                <strong>${titleOf(line)}</strong>
                <p class="amount">${signed(line.amount_fen)}</p>
              </div>
              <dl class="list facts">
                ${facts.map(
                  ([key, value]) =>
                    html`<dt>${t(key)}</dt>
                      <dd>${value}</dd>`,
                )}
              </dl>
              ${
                line.packet &&
                html`<ul class="list">
                  <${Row} to="packet/${line.packet}" title=${t("seeDetails")} />
                </ul>`
              }
            `
          : html`<${Loading} error=${error ?? (data && { refusal: ERROR.malformed })} />`
      }
    <//>
  `;
}
