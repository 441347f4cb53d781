//! Health of a back end, changed only by consecutive check results.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HealthThresholds {
    /// Consecutive successes needed to become healthy.
    pub rise: u8,
    /// Consecutive failures needed to become unhealthy.
    pub fall: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BackendHealth {
    pub is_healthy: bool,
    /// Whether the last check failed.
    pub has_failed: bool,
    /// Consecutive results that contradict `is_healthy`.
    streak: u8,
}

impl BackendHealth {
    /// Starts healthy, but a failure of the very first check is enough to change that.
    pub(crate) const fn new() -> Self {
        Self {
            is_healthy: true,
            has_failed: false,
            streak: u8::MAX - 1,
        }
    }

    /// Records a check result. Returns whether the state changed.
    pub(crate) const fn on_check(
        &mut self,
        has_passed: bool,
        thresholds: HealthThresholds,
    ) -> bool {
        self.has_failed = !has_passed;
        if has_passed == self.is_healthy {
            self.streak = 0;
            return false;
        }
        self.streak = self.streak.saturating_add(1);
        let needed = match self.is_healthy {
            true => thresholds.fall,
            false => thresholds.rise,
        };
        let has_changed = self.streak >= needed;
        if has_changed {
            self.is_healthy = has_passed;
            self.streak = 0;
        }
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_check_can_change_the_state_alone() {
        let thresholds = HealthThresholds { rise: 2, fall: 3 };
        let mut health = BackendHealth::new();
        let results = [
            false, true, false, true, true, false, false, true, false, false, false,
        ];
        let changes = results.map(|passed| health.on_check(passed, thresholds));
        let at: std::vec::Vec<_> = (0..11).filter(|index| changes[*index]).collect();
        assert_eq!(at, [0, 4, 10]);
    }
}
