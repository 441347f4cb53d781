//! Alert rules: their syntax, and their evaluation.

mod evaluator;
mod reading;
pub mod rule;
#[cfg(test)]
mod tests;

pub use evaluator::{
    ActiveRule, AlertCallback, AlertEvaluator, AlertEvent, AlertLabels, AlertPhase, AlertSeries,
    AlertTransition, EVALUATION_INTERVAL, FiringAlert, RuleDiagnostic, RuleMetrics, RuleOrigin,
};
pub use reading::AlertReading;

limits! {
    /// Length of an alert rule, in bytes.
    ALERT_RULE_BYTES_MAX = 160;
    /// The maximum number of alert rules, including the built-in ones.
    ALERT_RULES_MAX = 48;
    /// The maximum number of series that alert rules track: alerts, and what rates and shares are computed from.
    ALERT_SERIES_MAX = 512;
}
