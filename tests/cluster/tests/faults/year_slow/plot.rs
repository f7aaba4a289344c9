//! Draws the samples as an SVG image, with a panel for each measure.

use cluster_tests::Cluster;

use super::{
    NODES, STEADY,
    samples::{MEASURES, Measure, Samples},
};

const COLORS: [&str; NODES] = ["#0072b2", "#e69f00", "#009e73"];
const WIDTH: u32 = 330;
const HEIGHT: u64 = 120;

pub(super) fn draw(samples: &Samples, days: u32) -> String {
    let mut lines = vec![
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 820 550' font-family='sans-serif' font-size='12'>".to_owned(),
        "<rect width='820' height='550' fill='white'/>".to_owned(),
    ];

    let panels = MEASURES.iter().map(|measure| panel(samples, measure, days));
    for (index, elements) in panels.chain([legend()]).enumerate() {
        let (x, y) = (55 + index % 2 * 400, 35 + index / 2 * 180);
        lines.push(format!("<g transform='translate({x} {y})'>"));
        lines.extend(elements);
        lines.push("</g>".to_owned());
    }
    lines.join("\n") + "\n</svg>\n"
}

fn panel(samples: &Samples, measure: &Measure, days: u32) -> Vec<String> {
    let series: Vec<_> = (0..NODES)
        .map(|node| samples.series(node, measure.series))
        .collect();
    let highest = series.iter().flatten().map(|(_, value)| *value).max();
    let highest = highest.unwrap_or(0) / measure.scale + 1;
    let top = highest.next_multiple_of(2 * 10_u64.pow((highest / 2).max(1).ilog10()));

    let third = WIDTH / 3;
    let mut elements = vec![
        format!("<text y='-12' font-weight='bold'>{}</text>", measure.title),
        format!(
            "<rect x='{}' width='{third}' height='{HEIGHT}' fill='#eee'/>",
            2 * third
        ),
    ];
    for step in 0..=2 {
        let (y, value) = (HEIGHT - HEIGHT * step / 2, top * step / 2);
        elements.push(format!("<path d='M0 {y}h{WIDTH}' stroke='#ccc'/>"));
        elements.push(format!(
            "<text x='-6' y='{y}' dy='4' text-anchor='end'>{value}</text>"
        ));
    }
    for step in 0..=3 {
        let (x, day) = (third * step, days * step / 3);
        elements.push(format!(
            "<text x='{x}' y='{HEIGHT}' dy='17' text-anchor='middle'>day {day}</text>"
        ));
    }

    let point = |(day, value): &(u32, u64)| {
        let y = HEIGHT - value * HEIGHT / (top * measure.scale);
        format!("{},{y}", day * WIDTH / days)
    };
    for (series, color) in series.iter().zip(COLORS).rev() {
        let points = series.iter().map(point).collect::<Vec<_>>().join(" ");
        elements.push(format!(
            "<polyline points='{points}' fill='none' stroke='{color}' stroke-width='1.5'/>"
        ));
    }
    elements
}

fn legend() -> Vec<String> {
    let entry = |(node, color): (usize, &str)| {
        let (y, name) = (30 + node * 24, Cluster::hostname(node));
        let remark = if node == STEADY {
            ", which builds and never reboots"
        } else {
            ""
        };
        format!(
            "<path d='M0 {y}h24' stroke='{color}' stroke-width='3'/><text x='32' y='{y}' dy='4'>{name}{remark}</text>"
        )
    };
    COLORS.into_iter().enumerate().map(entry).collect()
}
