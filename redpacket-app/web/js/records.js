// The packets that the user has received and sent, with totals by year.

import { html, useState } from "../vendor/preact.js";
import { shortTime, yuan } from "./format.js";
import { t } from "./text.js";
import { Row, Screen, Select, usePages } from "./ui.js";

function Totals({ years }) {
  const [chosen, setChosen] = useState(years[0].year);
  const { fen, count, luckiest } = years.find(({ year }) => year === chosen);
  return html`
    <${Select}
      label=${t("year")}
      value=${chosen}
      options=${years.map(({ year }) => [year, year])}
      onChange=${(year) => setChosen(Number(year))}
    />
    <div class="summary">
      <p class="amount gold">${yuan(fen)}</p>
      <small
        >${t("packetCount", count)}${luckiest > 0 && ` · ${t("luckiestCount", luckiest)}`}</small
      >
    </div>
  `;
}

const receivedRow = ({ packet, sender_name, claim, is_luckiest }) => html`
  <${Row}
    key=${packet}
    to="packet/${packet}"
    title=${sender_name}
    detail=${shortTime(claim.claimed_ms)}
  >
    ${yuan(claim.fen)} ${claim.credit === "waiting" && html`<small>${t("waitingShort")}</small>`}
    ${claim.credit === "redirected" && html`<small>${t("redirectedShort")}</small>`}
    ${is_luckiest && html`<small class="gold">${t("luckiest")}</small>`}
  <//>
`;

const sentRow = ({ packet, kind, created_ms, total_fen, shares, shares_left, state }) => html`
  <${Row} key=${packet} to="packet/${packet}" title=${t(kind)} detail=${shortTime(created_ms)}>
    ${yuan(total_fen)}<small>${t(state)} ${shares - shares_left}/${shares}</small>
  <//>
`;

export function Records({ args: [side] }) {
  const isSent = side === "sent";
  const { first, items, footer } = usePages(
    isSent ? "/api/sent" : "/api/received",
    isSent ? "packets" : "received",
  );
  const other = html`<a class="tool" href=${isSent ? "#records" : "#records/sent"}
    >${t(isSent ? "received" : "sent")}</a
  >`;
  return html`
    <${Screen} title=${t(isSent ? "packetsSent" : "packetsReceived")} back="wallet" action=${other}>
      ${first?.years.length > 0 && html`<${Totals} years=${first.years} />`}
      <ul class="list">
        ${items.map(isSent ? sentRow : receivedRow)}
      </ul>
      ${first && items.length === 0 && html`<p class="empty">${t("nothingYet")}</p>`} ${footer}
    <//>
  `;
}
