import { html, nothing, repeat } from "../html.js";
import { member } from "../member.js";
import { changed, current } from "../route.js";
import { command, link, name } from "./basics.js";

/** @type {(heading: {title: View, trail?: View[], note?: View, actions?: View}) => View} */
export const header = ({ title, trail, note, actions }) => html`
  <header class="page-header">
    <div>
      ${trail && html`<nav class="trail" aria-label="Breadcrumb">${trail.map((it) => html`<span>${it}</span>`)}</nav>`}
      <h1>${title}</h1>
      ${note ? html`<p class="muted">${note}</p>` : nothing}
    </div>
    <div class="actions">${actions}</div>
  </header>`;

/** @type {(title: View, content: View, actions?: View) => View} */
export const card = (title, content, actions) => html`
  <section class="card">
    <header><h2>${title}</h2><div class="actions">${actions}</div></header>
    ${content}
  </section>`;

/** A card without a title. @type {(content: View) => View} */
export const panel = (content) => html`<div class="card">${content}</div>`;

/** @type {(cards: View[]) => View} */
export const columns = (cards) => html`<div class="columns">${cards}</div>`;

/** Large figures, each with a label and a note. @type {(figures: [string, View, View?][]) => View} */
export const tiles = (figures) => html`
  <dl class="tiles">
    ${figures.map(([label, value, note]) => html`<div><dt>${label}</dt><dd><strong>${value}</strong>${note}</dd></div>`)}
  </dl>`;

/** Omits the facts that have no value. @type {(all: [View, View][]) => View} */
export const facts = (all) => html`
  <dl class="facts">
    ${all.filter(([, value]) => value).map(([label, value]) => html`<div><dt>${label}</dt><dd>${value}</dd></div>`)}
  </dl>`;

/** @type {(all: Finding[]) => View} */
export const findings = (all) =>
  all.length > 0 &&
  html`<ul class="findings" aria-label="Needs attention">${repeat(all, (it, at) => it.id ?? at, finding)}</ul>`;

/** @type {(it: Finding) => View} */
const finding = ({ tone, title, detail, fix }) => html`
  <li class=${tone}>
    <div><strong>${title}</strong><p>${detail}</p></div>
    <div class="actions">${fix}</div>
  </li>`;

/** @type {(title: View, hint?: View, ...lines: string[]) => View} */
export const empty = (title, hint, ...lines) => html`
  <div class="empty"><strong>${title}</strong><p>${hint}</p>${lines.map(command)}</div>`;

/** For a list of `what` without rows. @type {(what: string, hint: string, ...lines: string[]) => View} */
export const emptyList = (what, hint, ...lines) => {
  const { page, params } = current();
  if (params.after) return empty(`No more ${what}`);
  if (params.prefix) return empty(html`No ${what} begin with ${name(params.prefix)}`, link(page, {}, "Show all"));
  return empty(`No ${what}${member().is_root ? "" : " that you may read"}`, hint, ...lines);
};

/**
 * `kind` sets a column's width and alignment. On a phone, each row is a block with labels.
 * @template Row
 * @typedef {[label: string, cell: (row: Row) => View, kind?: "number" | "short" | "medium" | "time" | "wide" | "text" | "action" | "buttons"]} Column
 */

/**
 * A row keeps its elements, and so the focus and the selection, for as long as its ID is listed.
 * @type {<Row>(rows: Row[], idOf: (row: Row) => string, all: Column<Row>[]) => View}
 */
export const table = (rows, idOf, all) => html`
  <table>
    <thead><tr>${all.map(([label, , kind = ""]) => html`<th scope="col" class=${kind}><span>${label}</span></th>`)}</tr></thead>
    <tbody>
      ${repeat(rows, idOf, (row) => html`<tr>${all.map(([label, cell, kind = ""]) => html`<td class=${kind} data-label=${label}>${cell(row)}</td>`)}</tr>`)}
    </tbody>
  </table>`;

/** Links to the first page, and to the URL of the next. @type {(next?: string) => View} */
export const pager = (next) => {
  const isLater = current().params.after;
  if (!isLater && !next) return undefined;
  return html`
    <nav class="pager" aria-label="Pages">
      ${isLater && html`<a class="button" href=${changed({ after: undefined })}>First page</a>`}
      ${next && html`<a class="button" href=${next}>Next page</a>`}
    </nav>`;
};

/** A search field that opens a URL, by default with its text in `param`. @type {(label: string, param: string, to?: (text: string) => string) => View} */
export const search = (label, param, to = (text) => changed({ [param]: text, after: undefined })) => {
  /** @param {SubmitEvent & {target: HTMLFormElement}} event */
  const submit = (event) => {
    event.preventDefault();
    location.hash = to(String(new FormData(event.target).get(param)));
  };
  return html`
    <form role="search" aria-label=${label} @submit=${submit}>
      <input type="search" name=${param} aria-label=${label} placeholder=${label} enterkeyhint="search"
        autocomplete="off" autocapitalize="off" spellcheck="false" .value=${current().params[param] ?? ""}>
    </form>`;
};
