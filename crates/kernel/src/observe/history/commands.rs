//! `observe history`: how the most telling measurements have changed.

use super::{CHOSEN, HISTORY_SECONDS, History, Kind, Row, Series};
use crate::subsystem::*;
use rayos_base::fixed::Text;
use rayos_base::report::{Report, Value};

pub const ROWS: Rows = &[more(
    "observe",
    &[action(
        "history",
        "show how measurements have changed, or all that is remembered of one",
        &[optional("SERIES", Word::Keyword(CHOSEN))],
        LOOK,
        look(history),
    )],
)];

/// Seconds that a sign of a curve shows.
const SIGN_SECONDS: usize = 10;
const CURVE_SIGNS: usize = HISTORY_SECONDS / SIGN_SECONDS;
const HEIGHTS: [&str; 8] = ["▁", "▂", "▃", "▄", "▅", "▆", "▇", "█"];

/// Series of one unit.
struct Form {
    title: &'static str,
    fits: fn(&Series) -> bool,
    columns: &'static [&'static str],
    points: &'static [&'static str],
}

macro_rules! form {
    ($title:literal, $unit:literal, $fits:expr) => {
        Form {
            title: $title,
            fits: $fits,
            columns: &[
                "series",
                "of",
                concat!("now", $unit),
                concat!("lowest", $unit),
                concat!("highest", $unit),
                "last_5_min",
            ],
            points: &["at_ns", "of", concat!("value", $unit)],
        }
    };
}

const FORMS: [Form; 6] = [
    form!("share of time", "_ratio", |it| it.kind == Kind::Spent),
    form!("sizes", "_bytes", |it| it.kind == Kind::Level
        && is_bytes(it)),
    form!("bytes per second", "_bytes_per_s", |it| it.kind
        == Kind::Count
        && is_bytes(it)),
    form!("events per second", "_per_s", |it| it.kind == Kind::Count
        && !is_bytes(it)),
    form!("time that 99 % took at most", "_ns", |it| it.kind
        == Kind::Times),
    form!("levels", "", |it| it.kind == Kind::Level && !is_bytes(it)),
];

fn is_bytes(series: &Series) -> bool {
    series.name.ends_with("_bytes")
}

fn history(call: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let history = around.get::<History>();
    let wanted = call.text(0);
    for form in &FORMS {
        let series = history.series.iter().filter(|it| (form.fits)(it));
        let mut series = series
            .filter(|it| wanted.is_none_or(|name| name == it.name))
            .peekable();
        if series.peek().is_none() {
            continue;
        }
        match wanted {
            None => add_curves(history, form, series, report),
            Some(_) => add_points(history, form, series, report),
        }
    }
    Ok(())
}

fn add_curves<'h>(
    history: &History,
    form: &Form,
    series: impl Iterator<Item = &'h Series>,
    report: &mut Report,
) {
    let mut table = report.table(form.title, form.columns);
    for series in series {
        let values = || history.seconds().filter_map(|row| amount(series, &row));
        let highest = values().max();
        let newest = history.seconds().next_back();
        let now = newest.and_then(|row| amount(series, &row));
        table.row(&[
            series.name.into(),
            series.label.as_str().into(),
            shown(series, now),
            shown(series, values().min()),
            shown(series, highest),
            curve(history, series, highest.unwrap_or_default())
                .as_str()
                .into(),
        ]);
    }
}

fn add_points<'h>(
    history: &History,
    form: &Form,
    series: impl Iterator<Item = &'h Series>,
    report: &mut Report,
) {
    let mut table = report.table(form.title, form.points);
    for series in series {
        for row in history.rows() {
            let value = shown(series, amount(series, &row));
            table.row(&[row.to.into(), series.label.as_str().into(), value]);
        }
    }
}

/// What a row says of a second: counts are rates, and spent time is thousandths.
fn amount(series: &Series, row: &Row) -> Option<u64> {
    let value = row.value(series)?;
    let per = match series.kind {
        Kind::Count => 1_000_000_000,
        Kind::Spent => 1_000,
        Kind::Level | Kind::Times => return Some(value),
    };
    let took = row.to.since(row.from).as_nanos().max(1);
    // A share of thousands and a rate fit where their count has fitted.
    Some((u128::from(value) * per / u128::from(took)) as u64)
}

fn shown(series: &Series, amount: Option<u64>) -> Value<'static> {
    match (series.kind, amount) {
        (Kind::Spent, Some(of)) => Value::Ratio { of, to: 1_000 },
        _ => amount.into(),
    }
}

/// The last minutes as signs from low to high, each the highest of its time.
fn curve(history: &History, series: &Series, highest: u64) -> Text<{ 3 * CURVE_SIGNS }> {
    let mut curve = Text::new();
    let mut rows = history.seconds();
    while rows.len() > 0 {
        let values = rows
            .by_ref()
            .take(SIGN_SECONDS)
            .map(|row| amount(series, &row));
        let sign = values.max().flatten().map_or("·", |value| {
            let height = u128::from(value) * HEIGHTS.len() as u128 / (u128::from(highest) + 1);
            HEIGHTS[height as usize]
        });
        curve.push_cut(sign);
    }
    curve
}
