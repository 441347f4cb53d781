//! The table and the chart at the top of `BENCHMARKS.md`.
//!
//! The table is the only record of the results. The chart is drawn from it.

use std::collections::BTreeMap;
use std::fs;

use anyhow::Context;
use xtask::workspace;

const PAGE: &str = "docs/reference/BENCHMARKS.md";
const CHART: &str = "docs/reference/benchmarks.svg";
const TABLE_HEAD: &str = "| benchmark | load | system | result | compared with | result | ratio | target |\n|---|---|---|---|---|---|---|---|\n";
const ROW_HEIGHT: usize = 26;
/// The ends of the chart's axis, as powers of two.
const AXIS: [i32; 2] = [-3, 7];

/// The cells after the benchmark's name.
type Row = [String; 7];

/// Replaces the rows of one benchmark. Unless `is_complete`, those that were not measured stay.
pub fn record(bench: &str, rows: &[Row], is_complete: bool) -> anyhow::Result<()> {
    let root = workspace::root();
    let page = fs::read_to_string(root.join(PAGE))?;
    let page = with_rows(&page, bench, rows, is_complete)?;
    fs::write(root.join(CHART), chart(&page)?)?;
    Ok(fs::write(root.join(PAGE), page)?)
}

/// Returns the text before the table, its rows, and the text after it.
fn split(page: &str) -> anyhow::Result<(&str, Vec<&str>, &str)> {
    let (before, rest) = page
        .split_once(TABLE_HEAD)
        .with_context(|| format!("{PAGE} has no table of results"))?;
    let lines = Vec::from_iter(
        rest.split_inclusive('\n')
            .take_while(|it| it.starts_with('|')),
    );
    let after = &rest[lines.concat().len()..];
    Ok((before, lines, after))
}

fn bench_of(line: &str) -> &str {
    line.split(['[', ']']).nth(1).unwrap_or_default()
}

/// The cells that identify a row: its benchmark, its load and its two systems.
fn key_of(line: &str) -> [Option<&str>; 4] {
    [1, 2, 3, 5].map(|index| line.split('|').nth(index))
}

fn with_rows(page: &str, bench: &str, rows: &[Row], is_complete: bool) -> anyhow::Result<String> {
    let (before, mut lines, after) = split(page)?;
    let line = |row: &Row| format!("| [{bench}](#{bench}) | {} |\n", row.join(" | "));
    let new = Vec::from_iter(rows.iter().map(line));

    if is_complete {
        lines.retain(|it| bench_of(it) != bench);
    }
    for line in &new {
        match lines.iter_mut().find(|it| key_of(it) == key_of(line)) {
            Some(old) => *old = line,
            None => lines.push(line),
        }
    }
    lines.sort_by_key(|it| bench_of(it));
    Ok([before, TABLE_HEAD, &lines.concat(), after].concat())
}

/// How many times better than its peer the system of a row is. Rates should be high, times and sizes low.
fn advantage(line: &str) -> Option<f64> {
    let cells = Vec::from_iter(line.split('|').map(str::trim));
    let ratio: f64 = cells.get(7)?.parse().ok()?;
    Some(if cells[4].ends_with("/s") {
        ratio
    } else {
        ratio.recip()
    })
}

fn x_of(advantage: f64) -> f64 {
    let [first, last] = AXIS.map(f64::from);
    110.0 + 62.0 * (advantage.log2().clamp(first, last) - first)
}

/// Draws a line for each benchmark, with a mark for each of its rows.
fn chart(page: &str) -> anyhow::Result<String> {
    let mut benches = BTreeMap::<_, Vec<_>>::new();
    for line in split(page)?.1 {
        benches.entry(bench_of(line)).or_default().push(line);
    }

    let bottom = ROW_HEIGHT * (benches.len() + 2);
    let labels = bottom + 16;
    let height = bottom + 28;
    let mut svg = vec![
        format!("<svg xmlns='http://www.w3.org/2000/svg' width='760' height='{height}' font-family='sans-serif' font-size='13'>"),
        "<rect width='100%' height='100%' fill='white'/>".into(),
        "<text x='10' y='20'>How many times better than its peer RayOS is, in an emulator. Squares miss their target.</text>".into(),
    ];

    for power in AXIS[0]..=AXIS[1] {
        let factor = 2_f64.powi(power);
        let x = x_of(factor);
        let color = if power == 0 { "black" } else { "#ddd" };
        svg.push(format!("<path d='M{x} 34V{bottom}' stroke='{color}'/><text x='{x}' y='{labels}' text-anchor='middle'>{factor}</text>"));
    }

    for (row, (bench, lines)) in (2..).zip(benches) {
        let y = row * ROW_HEIGHT;
        svg.push(format!(
            "<text x='10' y='{y}' dy='4'>{bench}</text><path d='M110 {y}H730' stroke='#eee'/>"
        ));
        for line in lines {
            let x = x_of(advantage(line).with_context(|| format!("no ratio in {line}"))?);
            svg.push(if line.contains("(missed)") {
                format!("<path d='M{x:.0} {y}m-5 -5h10v10h-10z' fill='#d55e00' opacity='0.8'/>")
            } else {
                format!("<circle cx='{x:.0}' cy='{y}' r='5' fill='#0072b2' opacity='0.6'/>")
            });
        }
    }

    Ok(svg.join("\n") + "\n</svg>\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_results_replace_only_those_of_their_benchmark() {
        let mut page = format!("before\n{TABLE_HEAD}\n| after |\n");
        for (bench, load, result, ratio, is_complete) in [
            ("net", "gone", "1MB/s", "2", true),
            ("boot", "q35", "1ms", "0.1", true),
            ("net", "TCP", "1MB/s", "3", true),
            ("net", "UDP", "1MB/s", "4", false),
            ("net", "TCP", "1MB/s", "5", false),
        ] {
            let row = [load, "", result, "", "", ratio, ""].map(String::from);
            page = with_rows(&page, bench, &[row], is_complete).unwrap();
        }
        let (before, lines, after) = split(&page).unwrap();
        assert_eq!((before, after), ("before\n", "\n| after |\n"));
        assert_eq!(
            Vec::from_iter(lines.into_iter().flat_map(advantage)),
            [10.0, 5.0, 4.0]
        );
    }

    #[test]
    fn the_chart_shows_the_table() {
        let read = |path| fs::read_to_string(workspace::root().join(path)).unwrap();
        assert_eq!(chart(&read(PAGE)).unwrap(), read(CHART));
    }
}
