// A line chart of the history. The legend reads out the newest point, or the one picked by pointer or arrow keys.

import { byId, bytes, clock, element, shape } from "./view.js";

const [LEFT, TOP, BOTTOM] = [58, 8, 128];
const SPAN_MS_MIN = 30_000;

export class Chart {
  points = [];
  picked = null;

  // Each series is [field, label, colour].
  constructor(id, title, format, series) {
    Object.assign(this, { format, series });
    this.plot = shape("svg", { role: "img", tabindex: 0, "aria-label": `${title} over time; arrow keys read earlier values` });
    this.legend = element("p", { class: "legend" });
    this.readout = element("p", { class: "spoken", "aria-live": "polite" });
    byId(id).append(this.plot, this.legend, this.readout);
    this.plot.onpointermove = (event) => this.pick(this.points.find((point) => this.x(point) >= event.offsetX));
    this.plot.onpointerleave = this.plot.onblur = () => this.pick(null);
    this.plot.onkeydown = (event) => this.step({ ArrowLeft: -1, ArrowRight: 1 }[event.key]);
    new ResizeObserver(([entry]) => {
      this.width = entry.contentRect.width;
      this.draw();
    }).observe(byId(id));
  }

  step(direction) {
    if (!direction) return;
    const current = this.picked ?? this.points.at(-1);
    this.pick(this.points[this.points.indexOf(current) + direction] ?? current);
    this.readout.textContent = this.legend.innerText;
  }

  pick(point) {
    this.picked = point;
    this.draw();
  }

  x(point) {
    return LEFT + ((this.width - LEFT - 2) * (point.time_ms - this.start)) / (this.end - this.start);
  }

  draw(points = this.points) {
    this.points = points;
    if (!points.length || !this.width) return;
    this.end = points.at(-1).time_ms;
    this.start = Math.min(points[0].time_ms, this.end - SPAN_MS_MIN);
    const highest = Math.max(2, ...points.flatMap((point) => this.series.map(([field]) => point[field])));
    const top = this.format === bytes ? 2 ** Math.ceil(Math.log2(highest)) : roundUp(highest);
    const y = (value) => BOTTOM - ((BOTTOM - TOP) * value) / top;
    const lines = this.series.flatMap(([field, , colour], index) => this.line(field, colour, y, index === 0));
    this.plot.replaceChildren(...this.axes(top, y), ...lines);
    const point = this.picked ?? points.at(-1);
    const entry = ([field, label, colour]) =>
      element("span", {}, element("i", { class: colour }), `${label} `, element("b", {}, this.format(point[field])));
    this.legend.replaceChildren(...this.series.map(entry));
    if (!this.picked) return;
    this.plot.append(
      shape("line", { class: "cursor", x1: this.x(point), x2: this.x(point), y1: TOP, y2: BOTTOM }),
      shape("text", { x: (LEFT + this.width) / 2, y: BOTTOM + 16, "text-anchor": "middle" }, `at ${clock(point.time_ms)}`),
    );
    this.legend.append(element("span", { class: "spoken" }, `at ${clock(point.time_ms)}`));
  }

  axes(top, y) {
    const level = (value) => [
      shape("line", { x1: LEFT, x2: this.width, y1: y(value), y2: y(value) }),
      shape("text", { x: LEFT - 8, y: y(value) + 4, "text-anchor": "end" }, value ? this.format(value) : "0"),
    ];
    const time = (at, x, anchor) => shape("text", { x, y: BOTTOM + 16, "text-anchor": anchor }, clock(at));
    return [...[0, top / 2, top].flatMap(level), time(this.start, LEFT, "start"), time(this.end, this.width, "end")];
  }

  // Seconds without a value are gaps, not zeros.
  line(field, colour, y, isFilled) {
    let [line, area] = ["", ""];
    this.points.forEach((point, index) => {
      if (point[field] == null) return;
      const [isFirst, isLast] = [-1, 1].map((side) => this.points[index + side]?.[field] == null);
      const place = `${this.x(point)},${y(point[field])}`;
      line += isFirst ? `M${place}h0` : `L${place}`;
      area += `${isFirst ? `M${this.x(point)},${BOTTOM}` : ""}L${place}${isLast ? `V${BOTTOM}Z` : ""}`;
    });
    return [shape("path", { class: `area ${colour}`, d: isFilled ? area : "" }), shape("path", { class: colour, d: line })];
  }
}

function roundUp(value) {
  const decade = 10 ** Math.floor(Math.log10(value));
  return decade * [1, 2, 4, 6, 8, 10].find((factor) => factor * decade >= value);
}
