"""The look that all dashboards share, in Grafana's Foundation SDK."""

from string import ascii_uppercase

from grafana_foundation_sdk.builders import common, dashboard, prometheus, stat, timeseries
from grafana_foundation_sdk.models import common as styles
from grafana_foundation_sdk.models import dashboard as model

SOURCE = model.DataSourceRef(type_val="prometheus", uid="${datasource}")
COLUMNS = 24

Panel = stat.Panel | timeseries.Panel
Colours = tuple[tuple[float | None, str], ...]
"""Each colour holds from its value upwards. The first value is None."""


def figure(title: str, about: str, unit: str, expr: str, colours: Colours = ((None, "text"),)) -> stat.Panel:
    """One number, as of the end of the time range. `about` says what it means, and what to do about it."""
    steps = [model.Threshold(value=value, color=colour) for value, colour in colours]
    return (
        stat.Panel()
        .title(title)
        .description(about)
        .unit(unit)
        .height(4)
        .datasource(SOURCE)
        .with_target(prometheus.Dataquery().ref_id("A").expr(expr).instant())
        .reduce_options(common.ReduceDataOptions().calcs(["lastNotNull"]))
        .graph_mode(styles.BigValueGraphMode.NONE)
        .color_mode(styles.BigValueColorMode.VALUE)
        .thresholds(dashboard.ThresholdsConfig().mode(model.ThresholdsMode.ABSOLUTE).steps(steps))
    )


def chart(
    title: str, about: str, unit: str, lines: dict[str, str], empty: str = "No data"
) -> timeseries.Panel:
    """`lines` maps each legend to its query. A chart without series shows the text `empty`."""
    legend = common.VizLegendOptions().show_legend(True).display_mode(styles.LegendDisplayMode.LIST)
    tooltip = common.VizTooltipOptions().mode(styles.TooltipDisplayMode.MULTI)
    panel = (
        timeseries.Panel()
        .title(title)
        .description(about)
        .unit(unit)
        .height(8)
        .datasource(SOURCE)
        .min(0)
        .no_value(empty)
        .fill_opacity(10)
        .legend(legend.placement(styles.LegendPlacement.BOTTOM))
        .tooltip(tooltip.sort(styles.SortOrder.DESCENDING))
    )
    for letter, (name, expr) in zip(ascii_uppercase, lines.items(), strict=False):
        query = prometheus.Dataquery().ref_id(letter).expr(expr).legend_format(name).range()
        panel.with_target(query.exemplar(expr.startswith("histogram_quantile")))
    return panel


def choice(label: str, selector: str) -> dashboard.QueryVariable:
    """A variable whose values are those of a label."""
    return (
        dashboard.QueryVariable(label)
        .label(label.capitalize())
        .datasource(SOURCE)
        .query(f"label_values({selector}, {label})")
        .refresh(model.VariableRefresh.ON_TIME_RANGE_CHANGED)
        .sort(model.VariableSort.ALPHABETICAL_ASC)
    )


def board(title: str, *rows: list[Panel]) -> dashboard.Dashboard:
    """A dashboard of one cluster. The panels of a row share its width."""
    others = dashboard.DashboardLink("Weft").type(model.DashboardLinkType.DASHBOARDS).tags(["weft"])
    made = (
        dashboard.Dashboard(f"Weft / {title}")
        .uid(f"weft-{title.lower().replace(' ', '-')}")
        .tags(["weft"])
        .time("now-1h", "now")
        .refresh("30s")
        .tooltip(model.DashboardCursorSync.CROSSHAIR)
        .link(others.include_vars(True).keep_time(True))
        .with_variable(dashboard.DatasourceVariable("datasource").label("Data source").type("prometheus"))
        .with_variable(choice("datacenter", 'up{job="weft-server"}'))
    )
    for number, panel in enumerate(
        (unplaced.span(COLUMNS // len(row)) for row in rows for unplaced in row), 1
    ):
        made.with_panel(panel.id(number))
    return made
