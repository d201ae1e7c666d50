
// Talks to the server, and holds the polled state.

const REQUEST_TIMEOUT_MS = 20_000;
const POLL_TIMEOUT_MS = 5000;
const RANGE_MS = { live: 60_000, minutes: 300_000, hour: 3_600_000 };

/**
 * The login's token is kept in sessionStorage. A browser would send a cookie to other ports of this host too, and with
 * requests that other sites trigger.
 */
const TOKEN = "login";

/** Sends a request. Throws an error with the server's `status`, `code` and `message`. */
async function call(url, method, body, timeout = REQUEST_TIMEOUT_MS) {
  const token = sessionStorage.getItem(TOKEN);
  const headers = { "X-Zoo-Console": "1", ...(token && { "X-Zoo-Login": token }) };
  let response, answer;
  try {
    response = await fetch(url, { method, headers, body, signal: AbortSignal.timeout(timeout) });
    answer = await response.json();
  } catch {
    throw Object.assign(new Error("This server does not answer."), { code: "OFFLINE" });
  }
  if (answer.code === "LOGIN_EXPIRED") sessionStorage.removeItem(TOKEN);
  if (!response.ok || answer.error) throw Object.assign(new Error(answer.message ?? answer.error), { status: response.status, code: answer.code });
  return answer;
}

/** Calls an endpoint of the console. */
const api = (name, parameters, { timeout } = {}) => call(`console/api/${name}?${new URLSearchParams(parameters ?? {})}`, "GET", null, timeout);

const post = (name, fields) => call(`console/api/${name}`, "POST", new URLSearchParams(fields ?? {}));

/** Runs an admin command that only reads. */
const command = (name, query) => call(`commands/${name}?${new URLSearchParams(query)}`, "GET");

/** Runs an admin command that changes something. */
const postCommand = (name, fields) => call(`commands/${name}`, "POST", JSON.stringify(fields));

/** Who the user is, and how the user can log in. An expired login is dropped. */
const identity = () => api("identity").catch((error) => (error.code === "LOGIN_EXPIRED" ? api("identity") : Promise.reject(error)));

const model = {
  /** The last overview, and the error of the last poll if it failed. */
  state: null,
  failure: null,
  range: "minutes",
  points: { live: [], minutes: [], hour: [] },
  isPaused: false,
};

/** Fetches the overview and the points that are new. */
async function poll() {
  const { range } = model;
  try {
    const since = model.points[range].at(-1)?.at ?? 0;
    const { state, points } = await api("overview", { range, since }, { timeout: POLL_TIMEOUT_MS });
    if (model.state && model.state.server.startedAt !== state.server.startedAt) model.points = { live: [], minutes: [], hour: [] };
    const newest = model.points[range].at(-1)?.at ?? 0;
    const all = [...model.points[range], ...points.filter((point) => point.at > newest)];
    model.points[range] = all.filter((point) => state.at - point.at <= RANGE_MS[range]);
    Object.assign(model, { state, failure: null });
  } catch (error) {
    model.failure = error;
  }
}

/** A point holds one array for each series. These are the indexes into that array. Latencies are in microseconds. */
const [COUNT, P50, P99, P999, MAX] = [0, 1, 2, 3, 4];

const rateOf = (point, series) => ((series?.[COUNT] ?? 0) * 1000) / point.ms;

const [REFRESH_MIN_MS, REFRESH_MAX_MS] = [2000, 15_000];

/** The pause before a list reloads is this multiple of its last request's duration, so large lists reload rarely. */
const REFRESH_FACTOR = 50;

/** Loads data on demand and from time to time. `show(data, error)` receives only the newest result. */
function loader(load, show) {
  let [newest, due] = [0, Infinity];
  async function reload() {
    const [own, begun] = [++newest, performance.now()];
    due = Infinity;
    const result = await load().then((data) => [data], (error) => [null, error]);
    if (own !== newest) return;
    const pause = (performance.now() - begun) * REFRESH_FACTOR;
    due = performance.now() + Math.min(Math.max(pause, REFRESH_MIN_MS), REFRESH_MAX_MS);
    show(...result);
  }
  return { reload, refresh: () => performance.now() >= due && reload() };
}
