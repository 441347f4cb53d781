//! The transitions of the life cycle, as tables.

use super::State::*;
use super::*;
use Event::*;
use RestartPolicy::{Always, Never, OnFailure, OnNodeFailure};
use core::num::NonZeroU32;
use rayos_service_spec::runtime::RuntimeKind::{Linux, Wasm};

#[derive(Clone, Copy, Debug)]
enum Event {
    Enable,
    Disable,
    /// The plan begins a run, and says whether the cluster brings the container back.
    BeginRun(bool),
    Start,
    Started,
    Pause,
    Resume,
    Stop(StopCause),
    Exits(u8),
    Ends(Outcome),
    /// The runtime loses the process.
    Lost,
    /// The workload freezes, and says whether it is fenced itself.
    Freeze(bool),
    Thaw,
    Migrate,
    Seconds(u64),
}

const REQUEST: Event = Stop(StopCause::Requested(StopOptions::KILL));
const PREVENT: Event = Stop(StopCause::Prevention);
const KILL: Event = Stop(StopCause::LeaseLost);
const TWICE: RestartPolicy = OnFailure(NonZeroU32::new(2));

struct Subject {
    now: Instant,
    policy: RestartPolicy,
    lifecycle: Lifecycle,
}

impl Subject {
    fn new(policy: RestartPolicy) -> Self {
        let now = Instant::ZERO;
        let lifecycle = Lifecycle::new(now);
        Self {
            now,
            policy,
            lifecycle,
        }
    }

    fn running(policy: RestartPolicy) -> Self {
        Self::new(policy).after(&[Start, Started])
    }

    /// Applies the events. One that the life cycle refuses must change nothing.
    fn after(mut self, events: &[Event]) -> Self {
        let delays = &Linux.features().restart_delays;
        for event in events {
            let Self {
                now,
                policy,
                lifecycle,
            } = &mut self;
            match *event {
                Enable => lifecycle.assign(Assignment::Enabled),
                Disable => lifecycle.assign(Assignment::Disabled),
                BeginRun(is_resumed) => lifecycle.begin_run(&RunStatus::default(), is_resumed),
                Start => _ = lifecycle.start(),
                Started => lifecycle.on_started(*now),
                Pause => _ = lifecycle.pause(PauseCause::User),
                Resume => _ = lifecycle.resume(),
                Stop(cause) => _ = lifecycle.stop(*now, cause),
                Exits(code) => lifecycle.on_exit(*now, Exit::with_code(code), *policy, delays),
                Ends(how) => {
                    lifecycle.on_exit(*now, Exit::new(how, None, "ended"), *policy, delays)
                }
                Lost => lifecycle.on_exit(*now, Exit::failed("lost"), *policy, delays),
                Freeze(is_fenced) => _ = lifecycle.freeze(*now, is_fenced),
                Thaw => _ = lifecycle.thaw(*now),
                Migrate => {
                    let source = replace(lifecycle, Lifecycle::new(*now));
                    lifecycle.expect_migration(source.run_number());
                    lifecycle.on_started(*now);
                    lifecycle.on_migrated(*now, source.save(*now));
                }
                Seconds(count) => {
                    *now = *now + Duration::from_secs(count);
                    lifecycle.advance(*now);
                }
            }
        }
        self
    }

    fn delay_s(&self) -> u64 {
        self.lifecycle
            .restart_at()
            .unwrap()
            .since(self.now)
            .as_millis()
            / 1000
    }

    fn restarted(self) -> Self {
        let delay_s = self.delay_s();
        self.after(&[Seconds(delay_s), Started])
    }
}

/// Checks the state in which each series of events leaves a running workload.
#[track_caller]
fn check(policy: RestartPolicy, rows: &[(&[Event], State)]) {
    for (events, state) in rows {
        let subject = Subject::running(policy).after(events);
        assert_eq!(subject.lifecycle.state(), *state, "{events:?}");
    }
}

#[test]
fn each_phase_takes_only_its_own_events() {
    let events = [Start, Pause, Resume, REQUEST];
    let rows: [(&[Event], _); _] = [
        (&[Exits(0)], [Starting, Exited, Exited, Exited]),
        (&[Exits(0), Enable], [Starting, Exited, Exited, Stopping]),
        (&[Exits(0), Start], [Starting, Starting, Starting, Stopping]),
        (&[], [Running, Paused, Running, Stopping]),
        (&[Pause], [Paused, Paused, Running, Stopping]),
        (&[REQUEST], [Stopping; 4]),
        (&[Exits(1)], [Restarting, Restarting, Restarting, Stopping]),
    ];
    for (before, states) in rows {
        let subjects = events.map(|it| Subject::running(TWICE).after(before).after(&[it]));
        assert_eq!(
            subjects.map(|it| it.lifecycle.state()),
            states,
            "{before:?}"
        );
    }
}

#[test]
#[rustfmt::skip]
fn the_policy_decides_which_exits_restart() {
    let stopped = Ends(Outcome::Stopped);
    let recycled = Ends(Outcome::Recycled);
    let events = [Exits(0), Exits(1), Lost, stopped, recycled];
    for (policy, states) in [
        (Never, [Exited, Failed, Failed, Stopped, Restarting]),
        (OnNodeFailure, [Exited, Failed, Failed, Stopped, Restarting]),
        (TWICE, [Exited, Restarting, Restarting, Stopped, Restarting]),
        (Always, [Restarting, Restarting, Restarting, Stopped, Restarting]),
    ] {
        let subjects = events.map(|it| Subject::running(policy).after(&[it]));
        assert_eq!(subjects.map(|it| it.lifecycle.state()), states, "{policy}");
    }
}

#[test]
#[rustfmt::skip]
fn a_failed_start_is_retried_only_if_no_client_waits_for_it() {
    check(OnNodeFailure, &[
        (&[Exits(0), BeginRun(true), Start, Lost], Restarting),
        (&[PREVENT, Exits(0), Seconds(1), Lost], Restarting),
        (&[Exits(0), BeginRun(false), Start, Lost], Failed),
        (&[Exits(0), Start, Lost], Failed),
        (&[Exits(0), Enable, Start, Lost], Failed),
        (&[REQUEST, Enable, Exits(0), Start, Lost], Failed),
    ]);
}

#[test]
fn only_failures_use_up_the_retries_and_only_a_start_renews_them() {
    let rows: [(&[Event], State); _] = [
        (&[], Restarting),
        (&[PREVENT, Exits(0), Seconds(1), Started], Restarting),
        (&[Exits(1), Seconds(2), Started], Failed),
        (&[Exits(1), Seconds(2), Started, Seconds(3600)], Failed),
        (&[Exits(1), Seconds(2), Started, Migrate], Failed),
        (&[Exits(1), Seconds(2), Lost, Start, Started], Restarting),
    ];
    for (events, state) in rows {
        let once = Subject::running(TWICE).after(&[Exits(1)]).restarted();
        let subject = once.after(events).after(&[Exits(1)]);
        assert_eq!(subject.lifecycle.state(), state, "{events:?}");
    }
}

#[test]
fn the_delay_doubles_until_the_program_stays_up_for_a_minute() {
    let uptimes_s = [0, 0, 0, 0, 0, 0, 0, 59, 60, 0];
    let delays_s = [1, 2, 4, 8, 16, 32, 60, 60, 1, 2];
    let mut subject = Subject::running(Always);
    for (uptime_s, delay_s) in uptimes_s.into_iter().zip(delays_s) {
        subject = subject.after(&[Seconds(uptime_s), Exits(1)]);
        assert_eq!(subject.delay_s(), delay_s);
        subject = subject.restarted();
    }

    // A start that fails after a long wait has not stayed up.
    assert_eq!(subject.after(&[Exits(1), Seconds(600), Lost]).delay_s(), 8);
}

#[test]
fn a_linux_service_of_a_project_may_crash_for_a_minute() {
    let mut subject = Subject::running(Always);
    for _ in 0..8 {
        subject = subject.after(&[Exits(1)]);
        let is_early = subject.now.since(Instant::ZERO) < Duration::from_secs(60);
        let limits = [Linux, Wasm].map(|it| it.features().startup_retries_max);
        assert_eq!(
            limits.map(|it| subject.lifecycle.is_retrying(it)),
            [is_early, false]
        );
        subject = subject.restarted();
    }

    let never_started = Subject::new(Always).after(&[Start, Lost]);
    assert!(!never_started.lifecycle.is_retrying(6));
}

#[test]
fn a_mere_prediction_restarts_a_container_three_times_a_day() {
    const DAY: Event = Seconds(24 * 3600);
    let rows: [(&[Event], bool); _] = [
        (&[], false),
        (&[Exits(0), Seconds(1), Started], false),
        (&[Exits(0), Seconds(1), Lost], false),
        (&[Exits(1), Seconds(1), Started], true),
        (&[DAY], true),
        (&[DAY, PREVENT, Exits(0), Seconds(1), Started], true),
    ];
    for (events, is_allowed) in rows {
        let mut subject = Subject::running(Always);
        for _ in 0..3 {
            assert!(subject.lifecycle.allows_prevention(subject.now));
            subject = subject.after(&[PREVENT, Exits(0)]).restarted();
        }
        let Subject { now, lifecycle, .. } = subject.after(events);
        assert_eq!(lifecycle.allows_prevention(now), is_allowed, "{events:?}");
    }
}

#[test]
#[rustfmt::skip]
fn a_frozen_workload_does_not_restart_or_age() {
    check(TWICE, &[
        (&[Exits(1), Freeze(true), Seconds(600)], Restarting),
        (&[Exits(1), Freeze(true), Thaw, Seconds(1)], Starting),
        (&[Pause, Freeze(true), Thaw], Paused),
    ]);

    let events = [Seconds(5), Freeze(true), Seconds(70), Thaw, Seconds(2), Freeze(true), Seconds(9)];
    let Subject { now, lifecycle, .. } = Subject::running(Never).after(&events);
    assert_eq!(lifecycle.uptime(now), Duration::from_secs(7));
}

#[test]
#[rustfmt::skip]
fn a_process_that_is_lost_behind_its_own_fence_restarts_under_any_policy() {
    check(Never, &[
        (&[Freeze(true), Lost], Restarting),
        (&[Freeze(false), Freeze(true), Freeze(false), Lost], Restarting),
        (&[Freeze(false), Lost], Failed),
        (&[Freeze(true), Exits(1)], Failed),
        (&[Freeze(true), Thaw, Lost], Failed),
        (&[Freeze(true), KILL, Lost], Stopped),
    ]);
}

#[test]
#[rustfmt::skip]
fn the_cause_of_a_stop_decides_what_follows_the_exit() {
    const STOPPED: (&str, Option<u8>) = ("stopped: exit code 3", Some(3));
    const KILLED: (&str, Option<u8>) = ("killed", Some(137));
    // The events before the exit, the state after it, whether a start is pending, and how the exit reads.
    let rows: [(&[Event], _, _, _); _] = [
        (&[REQUEST], Stopped, false, STOPPED),
        (&[REQUEST, Enable], Stopped, true, STOPPED),
        (&[REQUEST, Enable, Disable, REQUEST], Stopped, false, STOPPED),
        (&[PREVENT], Restarting, false, STOPPED),
        (&[PREVENT, REQUEST], Stopped, false, STOPPED),
        (&[PREVENT, KILL], Stopped, false, KILLED),
        (&[KILL, REQUEST], Stopped, false, KILLED),
    ];
    for (events, state, is_pending, exit) in rows {
        let Subject { lifecycle, .. } = Subject::running(Always).after(events).after(&[Exits(3)]);
        assert_eq!((lifecycle.state(), lifecycle.is_pending()), (state, is_pending), "{events:?}");
        assert_eq!((&*lifecycle.reason(), lifecycle.exit_code()), exit, "{events:?}");
    }
}

#[test]
#[rustfmt::skip]
fn a_run_is_reported_as_exited_only_once_its_writes_are_durable() {
    use RunState as Run;

    // The state of the run while volumes are syncing, and afterwards.
    let rows: [(&[Event], _); _] = [
        (&[], [Run::Created; 2]),
        (&[Start], [Run::Created; 2]),
        (&[Start, Lost], [Run::Exited; 2]),
        (&[Start, Started, Freeze(true)], [Run::Running; 2]),
        (&[Start, Started, Pause], [Run::Paused; 2]),
        (&[Start, Started, REQUEST], [Run::Running; 2]),
        (&[Start, Started, Exits(0)], [Run::Running, Run::Exited]),
        (&[Start, Started, Exits(1)], [Run::Running, Run::Exited]),
        (&[Start, Started, PREVENT, Lost], [Run::Restarting; 2]),
        (&[Start, Started, PREVENT, Lost, Seconds(1)], [Run::Restarting; 2]),
        (&[Start, Started, Exits(0), BeginRun(false)], [Run::Created; 2]),
    ];
    for (events, states) in rows {
        let subject = Subject::new(Never).after(&[BeginRun(false)]).after(events);
        let statuses = [true, false].map(|it| subject.lifecycle.run_status(it));
        assert_eq!(statuses.map(|it| it.state), states, "{events:?}");
    }
}
