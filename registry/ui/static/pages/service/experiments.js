/** The fault experiments on a service. */

import { get, path, send } from "../../lib/api.js";
import { dialog } from "../../lib/dialog.js";
import { h } from "../../lib/dom.js";
import { field, lines } from "../../lib/form.js";
import { offerOverride } from "../../lib/refusals.js";
import { table } from "../../lib/table.js";
import { badge, button, tags, time, toast } from "../../lib/widgets.js";
import { settings } from "./settings.js";

/** @import { Values } from "../../lib/form.js" */
/**
 * @typedef {Record<"Name" | "Service" | "Status" | "Reason" | "EndsAt" | "EndedAt", string> &
 * {Fault: object, Effect?: string, StopIf: string[], Observed: {Told: string}[]}} Experiment
 */

/** @param {Experiment} experiment */
const runs = (experiment) => experiment.Status === "running";

/** @param {import("../service.js").Tab} tab */
export default async function experiments({ page, name, body, rights }) {
  async function start() {
    await dialog(
      `Inject a fault into ${name}`,
      "Start",
      async (values, override) => {
        const query = { numbered: !values.name.trim(), shown: "none", effect: true, ...override };
        const json = experimentOf(name, values);
        const sent = send("PUT", "mesh/chaos/experiment", { query, json });
        const { Changed, Result } = await sent.catch(offerOverride("Start anyway"));
        if (!Changed) toast(`${Result.Name} injects the same fault already.`, "warn");
      },
      fields(name),
    );
    await page.refresh();
  }

  /** @param {Experiment} experiment */
  async function stop(experiment) {
    await send("DELETE", path`mesh/chaos/experiment/${experiment.Name}`);
    toast(`Stopped ${experiment.Name}.`);
    await page.refresh();
  }

  /** @type {import("../../lib/table.js").SortedColumn<Experiment>[]} */
  const columns = [
    { title: "Experiment", value: (experiment) => experiment.Name },
    {
      title: "Status",
      value: (experiment) => experiment.Status,
      order: (experiment) => Number(!runs(experiment)),
      cell: (experiment) =>
        h(
          "div",
          { class: "row" },
          badge(runs(experiment) ? "warn" : "idle", experiment.Status),
          rights.write && runs(experiment) && button("Stop", () => stop(experiment), "danger"),
        ),
    },
    {
      title: "Fault",
      cell: (experiment) => [
        tags(settings({ ...experiment.Fault, Name: null, EndsAt: null })),
        h("p", { class: "muted" }, experiment.Effect ?? ""),
      ],
    },
    {
      title: "Stops if",
      cell: (experiment) => [
        tags(experiment.StopIf),
        experiment.Observed.map(({ Told }) => h("p", { class: "muted" }, Told)),
      ],
    },
    {
      title: "End",
      cell: (experiment) => [
        time(experiment.EndedAt || experiment.EndsAt),
        h("p", { class: "muted" }, experiment.Reason),
      ],
    },
  ];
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
    list.update(
      all
        .filter((experiment) => experiment.Service === name)
        .sort((a, b) => Number(runs(b)) - Number(runs(a))),
    );
  });
}

/** @param {string} service */
function fields(service) {
  return [
    h(
      "div",
      { class: "fields" },
      field("Name", "name", { placeholder: `${service}-fault`, hint: "Empty for a free one." }),
      field("Duration", "duration", { value: "5m", required: true }),
      field("Percent of requests", "percent", {
        api: "Percent",
        value: 10,
        type: "number",
        required: true,
      }),
      field("HTTP status", "status", {
        api: "HTTPStatus",
        value: 503,
        type: "number",
        hint: "Empty for a delay only.",
      }),
      field("Delay", "delay", { api: "Delay", hint: "Such as 200ms." }),
      field("Caller", "source", { api: "Sources", hint: "Empty for all." }),
    ),
    field("Stop if", "stopIf", {
      api: "StopIf",
      rows: 2,
      hint: "One condition per line, such as: error-rate>20%",
    }),
  ];
}

/**
 * @param {string} service
 * @param {Values} values
 */
function experimentOf(service, { name, duration, percent, status, delay, source, stopIf }) {
  if (!status && !delay) throw new Error("Fill in HTTP status, Delay, or both.");
  return {
    Name: name.trim() || `${service}-fault`,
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
