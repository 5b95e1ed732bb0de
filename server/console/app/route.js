// Every view has a URL: `#/PAGE?PARAMS`. Names are in the fragment, so they reach no proxy's log.

/** @type {(page: string, params?: Params) => string} */
export const href = (page, params = {}) => {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(params)) {
    if (value) query.set(name, value);
  }
  return `#/${page}${query.size ? "?" : ""}${query.toString().replaceAll("%2F", "/")}`;
};

/** @type {() => {page: string, params: Params}} */
export const current = () => {
  const [, page, query] = /^#?\/?([^?]*)\??(.*)$/s.exec(location.hash) ?? [];
  return { page: page || "overview", params: Object.fromEntries(new URLSearchParams(query)) };
};

/** The current view with some parameters changed. @type {(changes: Params) => string} */
export const changed = (changes) => {
  const { page, params } = current();
  return href(page, { ...params, ...changes });
};
