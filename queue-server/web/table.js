// Tables that sort, and their columns.

import { html, useState } from "./vendor/preact.js";
import { formatCount } from "./format.js";

/**
 * A column with a `value` sorts by it. `field` is the count that it shows, if it shows one.
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: any) => unknown} cell
 * @property {(row: any) => string | number} [value]
 * @property {string} [field]
 * @property {string} [class]
 */

const COLLATOR = new Intl.Collator("en", { numeric: true });

const compare = (a, b) => (typeof a === "number" ? a - b : COLLATOR.compare(a, b));

/** @param {string} title @param {(row: any) => string} value @param {(row: any) => unknown} [cell] */
export const textColumn = (title, value, cell = value) => ({ title, value, cell });

/** @param {string} title @param {(row: any) => number} value @param {(value: number, row: any) => unknown} format */
export function numberColumn(title, value, format) {
  return { title, class: "number", value, cell: (row) => format(value(row), row) };
}

/** @param {string} title @param {string} field @param {(value: number, row: any) => unknown} [format] */
export function countColumn(title, field, format = formatCount) {
  return { ...numberColumn(title, (row) => row[field], format), field };
}

/** A count that is highlighted unless it is zero. @param {string} title @param {string} field */
export function failureColumn(title, field) {
  const format = (count) =>
    html`<span class=${count ? "text-bad" : ""}>${formatCount(count)}</span>`;
  return countColumn(title, field, format);
}

/**
 * @param {object} props
 * @param {string} props.label
 * @param {Column[]} props.columns
 * @param {any[]} [props.rows]
 * @param {(row: any) => unknown} props.rowKey
 * @param {string} [props.empty]
 * @param {(column: Column) => void} [props.onSort]
 */
export function Table({ label, columns, rows, rowKey, empty, onSort }) {
  const [order, setOrder] = useState({ title: "", sign: 1 });
  if (!rows) return html`<p class="empty">Loading …</p>`;
  if (rows.length === 0) return html`<p class="empty">${empty}</p>`;
  const value = columns.find((column) => column.title === order.title)?.value;
  const sorted = value ? [...rows].sort((a, b) => order.sign * compare(value(a), value(b))) : rows;
  /** @param {Column} column */
  function header(column) {
    const isSorted = column.title === order.title;
    function sort() {
      // Numbers begin with the largest.
      const first = column.class === "number" ? -1 : 1;
      setOrder({ title: column.title, sign: isSorted ? -order.sign : first });
      onSort?.(column);
    }
    const direction = order.sign > 0 ? "ascending" : "descending";
    const button = html`<button type="button" onClick=${sort}>${column.title}</button>`;
    return html`<th scope="col" class=${column.class} aria-sort=${isSorted ? direction : undefined}>
      ${column.value ? button : column.title}
    </th>`;
  }
  const cells = (row) =>
    columns.map((column) => html`<td class=${column.class}>${column.cell(row)}</td>`);
  // A region that scrolls must be reachable by the keyboard.
  return html`
    <div class="scroll" role="region" aria-label=${label} tabindex="0">
      <table>
        <thead>
          <tr>
            ${columns.map(header)}
          </tr>
        </thead>
        <tbody>
          ${sorted.map(
            (row) =>
              html`<tr key=${rowKey(row)}>
                ${cells(row)}
              </tr>`,
          )}
        </tbody>
      </table>
    </div>
  `;
}
