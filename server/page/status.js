// Shows the JSON of a node's /v1/cluster, or of /v1/machine of `sluice status --page`.
// Strings from the cluster only ever become text nodes.
"use strict";

const byId = id => document.getElementById(id);
const TONES = {ready: "ok", connected: "ok", not_ready: "warning", disconnected: "warning", unreachable: "error"};

function element(tag, className, ...children) {
  const created = document.createElement(tag);
  created.className = className;
  created.append(...children);
  return created;
}

function svgElement(tag, attributes, ...children) {
  const created = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) created.setAttribute(name, value);
  created.append(...children);
  return created;
}

// Control characters and direction marks could make one name look like another.
function untrusted(text) {
  return element("bdi", "", text.replace(/[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}]/gu, c => `\\u{${c.codePointAt(0).toString(16)}}`));
}

const badge = (tone, text) => element("span", `badge ${tone}`, text);
const note = text => element("p", "muted", text);
const count = (number, noun) => `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;

function table(head, rows, whenEmpty) {
  if (rows.length === 0) return note(whenEmpty);
  const row = (tag, cells) => element("tr", "", ...cells.map(cell => element(tag, "", cell)));
  return element("table", "", row("th", head), ...rows.map(cells => row("td", cells)));
}

function duration(ms) {
  for (const [unit, size] of [["d", 86400000], ["h", 3600000], ["min", 60000], ["s", 1000]])
    if (ms >= size) return `${Number((ms / size).toFixed(ms < 10 * size ? 1 : 0))} ${unit}`;
  return `${Math.round(ms)} ms`;
}

function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  return `${Number((bytes / 1024 ** power).toFixed(1))} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

function age(status, timeMs) {
  if (timeMs === 0) return "not yet";
  const elapsed = status.time_ms - timeMs;
  const text = element("span", "", elapsed < 1000 ? "just now" : `${duration(elapsed)} ago`);
  text.title = new Date(timeMs).toString();
  return text;
}

function problemCard(problem) {
  const message = element("p", "", ...(problem.node ? [element("strong", "", untrusted(problem.node)), ": "] : []), untrusted(problem.message));
  return element("div", `problem ${problem.severity}`, message, element("p", "muted", untrusted(problem.remedy)));
}

function nodeCard(node) {
  const role = node.is_primary ? "primary" : node.is_follower ? "follower" : ["ready", "not_ready", "connected"].includes(node.state) && "replica";
  const details = [role, node.lag_ms !== null && `lag ${duration(node.lag_ms)}`, node.application && `application ${node.application}`,
                   (node.free_bytes ?? null) !== null && `${size(node.free_bytes)} free`, node.version && `version ${node.version}`, node.url];
  return element("div", "node", element("strong", "", untrusted(node.name)), badge(TONES[node.state] ?? "", node.state.replace("_", " ")),
                 element("span", "muted", untrusted(details.filter(Boolean).join(" · "))));
}

// Nests each replica below its upstream node. During a change of primary, two nodes can name each other.
function topology(nodes) {
  const remaining = new Set(nodes);
  const branch = node => {
    if (!remaining.delete(node)) return [];
    const replicas = nodes.filter(other => node.id !== "" && other.upstream_id === node.id && !other.is_primary);
    return [element("li", "", nodeCard(node), element("ul", "", ...replicas.flatMap(branch)))];
  };
  const roots = nodes.filter(node => node.is_primary || !nodes.some(other => other.id !== "" && other.id === node.upstream_id));
  return element("ul", "", ...[...roots, ...nodes].flatMap(branch));
}

function lagChart(nodes, intervalMs) {
  const series = nodes.map(node => ({name: node.name, lags: [...node.lag_history, node.lag_ms]}))
                      .filter(one => one.lags.some(lag => lag !== null));
  if (series.length === 0) return note("No replica has reported its lag.");
  const [left, right, top, bottom] = [52, 530, 10, 130];
  const steps = Math.max(60000 / intervalMs, ...series.map(one => one.lags.length - 1));
  const highest = Math.max(10, ...series.map(one => Math.max(...one.lags)));
  const magnitude = 10 ** Math.floor(Math.log10(highest));
  const limit = [1, 2, 5, 10].map(factor => factor * magnitude).find(value => value >= highest);
  const y = lag => bottom - (bottom - top) * lag / limit;
  const label = (x, baseline, anchor, text) => svgElement("text", {x, y: baseline, "text-anchor": anchor}, text);

  const chart = svgElement("svg", {viewBox: "0 0 536 150", role: "img", "aria-label": "Replication lag over time"},
                           label(left, 146, "start", `${duration(steps * intervalMs)} ago`), label(right, 146, "end", "now"));
  for (const lag of [0, limit / 2, limit])
    chart.append(svgElement("line", {x1: left, x2: right, y1: y(lag), y2: y(lag)}), label(left - 8, y(lag) + 4, "end", duration(lag)));
  const legend = element("p", "legend");
  series.forEach(({name, lags}, index) => {
    const point = i => `${right - (right - left) * (lags.length - 1 - i) / steps} ${y(lags[i])}`;
    const d = lags.map((lag, i) => lag === null ? "" : (lags[i - 1] ?? null) === null ? `M${point(i)}h0` : `L${point(i)}`).join("");
    chart.append(svgElement("path", {d, class: `series${index % 6}`}));
    legend.append(element("span", "", element("span", `series${index % 6}`, "● "), untrusted(name)));
  });
  return element("div", "", chart, legend);
}

// As "24 Dec 2026, 14:00:00 GMT+01:00", which `sluice undo` reads in any zone.
const localTime = ms => new Date(ms).toLocaleString("en-GB", {day: "numeric", month: "short", year: "numeric", hour: "2-digit",
                                                              minute: "2-digit", second: "2-digit", timeZoneName: "longOffset"});
// The user may paste the command into a shell, so it gets only names that need no quotes.
const isPlainName = name => /^\w[\w.-]*$/.test(name);
let choice = null;  // {time_ms}, and the name if it is a named point

function showRestorePoints(status) {
  const backup = status.backups[0];
  byId("restore").hidden = !backup?.restorable_from_ms;
  if (byId("restore").hidden) return;
  const from = Math.ceil(backup.restorable_from_ms / 1000) * 1000;
  const to = Math.max(from, status.time_ms - backup.lag_ms);
  const named = backup.named_points.filter(point => isPlainName(point.name));
  const kept = (backup.kept_points ?? []).map(point => ({...point, name: new Date(point.time_ms).toISOString(), label: new Date(point.time_ms).toLocaleDateString()}));
  const updates = (backup.updates ?? []).map((point, index, all) => ({
    ...point, is_update: true, label: untrusted(`Update of ${point.name}`), name: index === all.length - 1 ? "update" : new Date(point.time_ms).toISOString()}));
  const points = [...named, ...kept, ...updates].filter(point => !point.is_lost);
  const chosen = points.find(point => point.name === choice?.name) ??
                 {time_ms: Math.min(to, Math.max(from, choice?.time_ms ?? Math.floor(to / 1000 - 600) * 1000))};
  if (choice === null && to - from > 600000) choice = chosen;  // the command must not change while it is copied
  const choose = wanted => {
    choice = wanted;
    showRestorePoints(status);
  };

  // A point from before the window sits at the left edge.
  const [left, right] = [8, 1092];
  const x = timeMs => left + (right - left) * Math.min(1, Math.max(0, (timeMs - from) / Math.max(1, status.time_ms - from)));
  const label = (at, anchor, text) => svgElement("text", {x: at, y: 44, "text-anchor": anchor}, text);
  const chart = svgElement("svg", {viewBox: "0 0 1100 50", role: "img", "aria-label": "The times that can be restored"},
      svgElement("line", {x1: left, x2: right, y1: 18, y2: 18}), svgElement("rect", {x: left, y: 11, width: x(to) - left, height: 14, rx: 4}),
      label(left, "start", `${localTime(from)}, ${duration(status.time_ms - from)} ago`),
      label(right, "end", backup.lag_ms < 5000 ? "now" : `the last ${duration(backup.lag_ms)} are not backed up`),
      ...points.map(point => svgElement("circle", {class: point.is_update ? "update" : "", cx: x(point.time_ms), cy: 18, r: 6},
                                         svgElement("title", {}, point.is_update ? point.label.textContent : point.name))),
      svgElement("line", {class: "chosen", x1: x(chosen.time_ms), x2: x(chosen.time_ms), y1: 2, y2: 33}));
  const buttons = points.map(point => Object.assign(element("button", "", point.label ?? point.name), {onclick: () => choose(point)}));
  byId("timeline").replaceChildren(chart, ...buttons);

  Object.assign(byId("moment"), {min: from, max: to, value: chosen.time_ms, oninput: event => choose({time_ms: Number(event.target.value)})});
  byId("data").textContent = `${count(status.database_count, "database")} and ${count(status.file_count, "file")} · ` +
      (backup.stored_bytes ? `${size(backup.stored_bytes)} in the store · ` : "") +
      (backup.verified_ms ? `verified ${duration(Math.max(0, status.time_ms - backup.verified_ms))} ago` : "not verified yet");
  byId("chosen").textContent = `To return everything to ${localTime(chosen.time_ms)}, run this on the primary:`;
  const command = ["sluice undo", isPlainName(status.instance) && `--instance ${status.instance}`, chosen.name ?? new Date(chosen.time_ms).toISOString()].filter(Boolean).join(" ");
  if (byId("command").textContent !== command) byId("command").textContent = command;  // which would end a selection
}

function loss(change) {
  if (change.lost_change_sets === null) return element("span", "muted", "unknown until ", untrusted(change.from), " rejoins");
  return change.lost_change_sets === 0 ? badge("ok", "nothing") : badge("warning", count(change.lost_change_sets, "change set"));
}

function showVerdict(tone, text) {
  byId("verdict").className = `badge ${tone}`;
  byId("verdict").textContent = text;
  document.title = `${text} · Sluice`;
}

function toneOf(problems) {
  return ["error", "warning"].find(severity => problems.some(problem => problem.severity === severity)) ?? "ok";
}

const problemCount = problems => problems.length === 0 ? "No problems" : count(problems.length, "problem");
let chosenInstance = null;  // its name

function showMachine(machine) {
  const {instances} = machine;
  const chosen = instances.find(one => one.instance === chosenInstance) ?? instances.find(one => one.problems.length !== 0) ?? instances[0];
  chosenInstance = chosen?.instance;
  const choose = one => {
    chosenInstance = one.instance;
    choice = null;
    showMachine(machine);
  };
  const problems = instances.flatMap(one => one.problems);
  showVerdict(toneOf(problems), problemCount(problems));
  byId("summary").replaceChildren(untrusted(machine.summary));
  byId("machine").hidden = instances.length < 2;
  byId("instances").replaceChildren(table(["Instance", "State", "Directory", "Data"], instances.map(one => [
    Object.assign(element("button", "", untrusted(one.instance)), {onclick: () => choose(one), disabled: one === chosen}),
    badge(toneOf(one.problems), problemCount(one.problems)), untrusted(one.directory ?? ""), untrusted(one.summary ?? ""),
  ]), ""));
  byId("problems").replaceChildren(...(chosen?.problems ?? []).map(problemCard));
  document.querySelector("main").classList.toggle("without-node", !chosen?.nodes.length);
  if (chosen?.nodes.length) show(chosen);
}

function show(status) {
  const {databases} = status;
  const nodes = [...status.nodes].sort((a, b) => b.is_primary - a.is_primary || a.name.localeCompare(b.name));
  byId("source").replaceChildren("Seen from ", untrusted(status.nodes[0].name), ` at ${new Date(status.time_ms).toLocaleTimeString()}`);
  showRestorePoints(status);
  byId("nodes").replaceChildren(topology(nodes));
  byId("lag").replaceChildren(lagChart(nodes, status.lag_interval_ms));
  byId("backups").replaceChildren(table(["Store", "State", "Lag", "Verified"], status.backups.map(backup => [
    untrusted(backup.url), backup.is_failing ? badge("error", "failing") : badge("ok", "ok"), duration(backup.lag_ms), age(status, backup.verified_ms),
  ]), nodes[0].is_primary && nodes[0].version ? "The primary has no backup. Start it with --backup URL." : "Only the primary can report its backups."));
  byId("changes").replaceChildren(table(["When", "From", "To", "Lost"], status.primary_changes.slice(0, 10).map(change => [
    age(status, change.time_ms), untrusted(change.from), untrusted(change.to), loss(change),
  ]), "None since the nodes started."));
  byId("totals").textContent = `${status.database_count.toLocaleString("en")} in total · ${size(status.database_bytes)}` +
      (databases.length < status.database_count ? ` · these ${databases.length} have problems or changed last` : "");
  byId("databases").replaceChildren(table(["Name", "State", "Size", "Journal", "TXID", "Changed"], databases.map(database => [
    untrusted(database.name), badge(database.condition ? "error" : "ok", database.condition || "ok"), size(database.bytes),
    database.journal_mode, database.txid.replace(/^0+(?=.)/, ""), age(status, database.changed_ms),
  ]), "There are no databases yet."));
}

// Returns false if the node needs another token.
async function refresh() {
  const linkToken = location.hash.slice(1);  // a browser sends that part of a link to no server
  const token = linkToken || sessionStorage.getItem("token");
  const main = document.querySelector("main");
  let failure = "";
  let needsToken = false;
  let body;
  try {
    const response = await fetch(linkToken ? "v1/machine" : "v1/cluster", {headers: token ? {Authorization: `Bearer ${token}`} : {}, signal: AbortSignal.timeout(15000)});
    body = await response.json();
    needsToken = response.headers.has("WWW-Authenticate") || (response.status === 403 && token !== null && !linkToken);
    if (response.ok) showMachine(linkToken ? body : {summary: body.summary, instances: [body]});
    else failure = body.message;
  } catch (error) {
    const unanswered = body === undefined;
    failure = `${unanswered ? "The node does not answer with a status" : "The page cannot show the status"} (${error.message}). Any data below is out of date.`;
  }
  if (needsToken) sessionStorage.removeItem("token");
  if (failure) showVerdict(needsToken ? "" : "error", needsToken ? "Token needed" : "No status");
  byId("failure").textContent = failure;
  byId("failure").hidden = !failure || (needsToken && !token);
  byId("login").hidden = !needsToken;
  main.hidden = needsToken || (main.hidden && failure !== "");
  main.classList.toggle("stale", failure !== "");
  return !needsToken;
}

// A report costs time in proportion to the number of databases, so slow nodes are asked less often.
async function poll() {
  const started = performance.now();
  if (await refresh()) setTimeout(poll, Math.min(15000, Math.max(2000, 3 * (performance.now() - started))));
}

byId("login").addEventListener("submit", event => {
  event.preventDefault();
  sessionStorage.setItem("token", byId("token").value.trim().replace(/[^\x20-\x7e]/g, "?"));  // fetch() rejects other characters
  event.target.reset();
  event.target.hidden = true;
  poll();
});
poll();
