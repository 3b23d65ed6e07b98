/** The fault experiments on a service. */

import { get, path, send } from "../../lib/api.js";
import { dialog } from "../../lib/dialog.js";
import { h } from "../../lib/dom.js";
import { field, lines } from "../../lib/form.js";
import { table } from "../../lib/table.js";
import { badge, button, tags, time, toast } from "../../lib/widgets.js";
import { settings } from "./settings.js";

/** @import { Values } from "../../lib/form.js" */
/**
 * @typedef {Record<"Name" | "Service" | "Status" | "Reason" | "EndsAt" | "EndedAt", string> &
 * {Fault: object, Effect?: string, StopIf: string[], Observed: {Told: string}[]}} Experiment
 */

/** @param {Experiment} it */
const runs = (it) => it.Status === "running";

/** @param {import("../service.js").Tab} tab */
export default async function experiments({ page, name, body, rights }) {
  async function start() {
    await dialog(
      `Inject a fault into ${name}`,
      "Start",
      (values) => send("PUT", "mesh/chaos/experiment", { json: experimentOf(name, values) }),
      fields(name),
    );
    await page.refresh();
  }

  /** @param {Experiment} it */
  async function stop(it) {
    await send("DELETE", path`mesh/chaos/experiment/${it.Name}`);
    toast(`Stopped ${it.Name}.`);
    await page.refresh();
  }

  /** @type {import("../../lib/table.js").Column<Experiment>[]} */
  const columns = [
    { title: "Experiment", value: (it) => it.Name },
    { title: "Status", value: (it) => it.Status, cell: (it) => badge(runs(it) ? "warn" : "idle", it.Status) },
    {
      title: "Fault",
      cell: (it) => [
        tags(settings({ ...it.Fault, Name: null, EndsAt: null })),
        h("p", { class: "muted" }, it.Effect ?? ""),
      ],
    },
    {
      title: "Stops if",
      cell: (it) => [tags(it.StopIf), it.Observed.map(({ Told }) => h("p", { class: "muted" }, Told))],
    },
    { title: "End", cell: (it) => [time(it.EndedAt || it.EndsAt), h("p", { class: "muted" }, it.Reason)] },
  ];
  if (rights.write)
    columns.push({ title: "Action", cell: (it) => runs(it) && button("Stop", () => stop(it), "danger") });
  const list = table({
    label: "Experiments",
    columns,
    empty: "No experiment ran on this service in the last hour.",
  });
  const about = h(
    "p",
    { class: "muted" },
    "An experiment makes real requests fail or wait. It always ends by itself.",
  );
  body.append(
    h("div", { class: "row spread" }, about, rights.write && button("Start experiment", start, "primary")),
    list.element,
  );

  await page.poll(async () => {
    /** @type {Experiment[]} */
    const all = await get("mesh/chaos/experiments");
    list.update(all.filter((it) => it.Service === name).sort((a, b) => Number(runs(b)) - Number(runs(a))));
  });
}

/** @param {string} service */
function fields(service) {
  return [
    h(
      "div",
      { class: "fields" },
      field("Name", "name", { value: `${service}-fault`, required: true }),
      field("Duration", "duration", { value: "5m", required: true }),
      field("Percent of requests", "percent", { value: 10, type: "number", required: true }),
      field("HTTP status", "status", { value: 503, type: "number", hint: "Empty for a delay only." }),
      field("Delay", "delay", { hint: "Such as 200ms." }),
      field("Caller", "source", { hint: "Empty for all." }),
    ),
    field("Stop if", "stopIf", { rows: 2, hint: "One condition per line, such as: error-rate>20%" }),
  ];
}

/**
 * @param {string} service
 * @param {Values} values
 */
function experimentOf(service, { name, duration, percent, status, delay, source, stopIf }) {
  return {
    Name: name.trim(),
    Service: service,
    Duration: duration.trim(),
    StopIf: lines(stopIf),
    Fault: {
      Percent: Number(percent),
      ...(status && { Abort: { HTTPStatus: Number(status) } }),
      ...(delay && { Delay: { Fixed: delay.trim() } }),
      ...(source && { Match: { Sources: [source.trim()] } }),
    },
  };
}
