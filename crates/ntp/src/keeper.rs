//! Sets the wall clock from a time server, the other nodes or an admin.
//!
//! A node follows its time server. Without one, it follows the *voters*, the nodes of its cluster that elect the
//! leader: of those with the highest `ClockRank`, it takes the median. A clock that shows a date before the
//! kernel's build is known to be wrong, and is followed only by clocks that are no better.
//!
//! Invariants: the clock is stepped only when it first agrees with the voters, when it first gets a server's time,
//! when an administrator sets the date, when it is known to be wrong, and when it stays more than `SLEW_OFFSET_MAX`
//! from the time of a server or of a majority of the voters. All other corrections are slewed. The time since boot is
//! never changed.

use crate::{NtpClient, NtpContext, NtpKey, NtpSample, TimeServers};
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_clock::{ClockAdjustment, RATE_SHIFT, SLEW_DIVISOR, TimeSource, WallClock};
use rayos_base::wall_time::WallTime;

/// How long after a server's last reply its time still outranks the clocks of the other nodes.
const HOLDOVER: Duration = Duration::from_secs(2 * 3600);
/// A larger difference from a server's time, as after a hypervisor has suspended the machine, is slewed fast.
const LARGE_OFFSET: Duration = Duration::from_secs(1);
/// Slewing this difference takes two hours. A larger one, as after a wrong first reply, could take years.
const SLEW_OFFSET_MAX: Duration = Duration::from_secs(10 * 60);
/// How long a difference above `SLEW_OFFSET_MAX` must last before the clock is stepped (RFC 5905, 11.3).
const STEPOUT: Duration = Duration::from_secs(5 * 60);
/// Replaces `STEPOUT` when no voter has a time server. It is shorter, because a majority of clocks must agree, whereas a
/// server is a single source.
const MAJORITY_STEPOUT: Duration = Duration::from_secs(60);
/// Slews by 8.3 %, which is also chrony's limit.
const FAST_SLEW_DIVISOR: i64 = 12;
/// Slews by 0.5 %. That outruns a badly measured TSC, but a node whose clock fails cannot pull the others far.
const PEER_SLEW_DIVISOR: i64 = 200;
/// Smaller differences from the voters are left alone. If every node chased its errors of measurement, they would add
/// up to a drift of the whole cluster.
const PEER_TOLERANCE: Duration = Duration::from_millis(10);
/// How long a node waits for the clocks of all voters, before it lets a majority step its own.
const ALL_VOTERS_TIMEOUT: Duration = Duration::from_secs(60);
/// The span over which the rate is averaged.
const RATE_WINDOW: Duration = Duration::from_secs(8192);
/// 0.5 %. A measured rate beyond this is a jump of one of the two clocks.
const RATE_MAX: i128 = (1 << RATE_SHIFT) / 200;
/// 50 ppm. A crystal's rate does not change by more once it is known.
const RATE_CHANGE_MAX: i128 = (1 << RATE_SHIFT) / 20_000;
/// The least time between two writes of the real-time clock, unless the wall clock is stepped. Linux uses the same.
const RTC_INTERVAL: Duration = Duration::from_secs(11 * 60);

/// How far a node's clock can be trusted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ClockRank {
    /// Whether a time server has answered the node recently. Such a clock outranks every generation.
    pub has_server: bool,
    /// 0 while the node has only its real-time clock, and 1 once it has agreed with another clock. Each date that an
    /// administrator sets starts a higher generation, to which the other nodes step.
    pub generation: u32,
}

/// The clock of a voter.
#[derive(Clone, Copy, Debug)]
pub struct PeerClock {
    pub time: Option<WallTime>,
    pub rank: ClockRank,
}

/// What a node knows of the voters' clocks at one instant.
pub struct PeerClocks {
    /// The other voters that have answered.
    pub others: Vec<PeerClock>,
    pub voter_count: usize,
    /// Whether this node is one of the voters.
    pub is_voter: bool,
}

/// The date, and how far it can be trusted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DateStatus {
    pub time: WallTime,
    pub source: TimeSource,
    /// Whether the date is before the kernel's build.
    pub is_wrong: bool,
}

pub struct TimeKeeper {
    pub clock: WallClock,
    pub client: NtpClient,
    /// Any earlier date is known to be wrong.
    earliest: WallTime,
    /// The latest clock adjustment that has not been reported yet.
    adjustment: Option<ClockAdjustment>,
    /// The latest time from this node's server, and when it arrived.
    last_sample: Option<(Instant, WallTime)>,
    /// The span over which the clock's rate has been measured, up to `RATE_WINDOW`.
    rate_span: Duration,
    /// Whether the clock has been set to a server's time, directly or through a voter.
    is_synchronized: bool,
    /// When the offset from a server, or from a majority of the voters, first exceeded `SLEW_OFFSET_MAX`.
    far_off_since: Option<Instant>,
    /// See `ClockRank::generation`.
    generation: u32,
    /// When a majority of the voters first answered.
    majority_since: Option<Instant>,
    rtc_due: Instant,
}

impl TimeKeeper {
    /// Creates the wall clock and its SNTP client. The initial time comes from the real-time clock, if there is one.
    /// `seed` must be unpredictable.
    pub fn new(
        seed: u64,
        servers: TimeServers,
        key: Option<NtpKey>,
        rtc: Option<(Instant, WallTime)>,
        earliest: WallTime,
    ) -> Self {
        let mut clock = WallClock::default();
        let mut client = NtpClient::new(seed, servers);
        client.key = key;
        let adjustment = rtc.map(|(at, time)| clock.set(at, time, TimeSource::Rtc));
        Self {
            clock,
            client,
            earliest,
            adjustment,
            last_sample: None,
            rate_span: Duration::ZERO,
            is_synchronized: false,
            far_off_since: None,
            generation: 0,
            majority_since: None,
            rtc_due: Instant::ZERO,
        }
    }

    pub fn step(&mut self, cx: &mut NtpContext<'_>) {
        if let Some(sample) = self.client.step(cx) {
            self.on_sample(cx.now, sample);
        }
    }

    /// Whether a time server has answered this node within `HOLDOVER`.
    pub fn has_server(&self, now: Instant) -> bool {
        self.last_sample.is_some_and(|(at, _)| now < at + HOLDOVER)
    }

    /// Returns `None` while the date is unknown.
    pub fn date(&self, now: Instant) -> Option<DateStatus> {
        let time = self.clock.at(now)?;
        Some(DateStatus {
            time,
            source: self.clock.last_adjustment()?.source,
            is_wrong: time < self.earliest,
        })
    }

    pub fn rank(&self, now: Instant) -> ClockRank {
        ClockRank {
            has_server: self.has_server(now),
            generation: self.generation,
        }
    }

    fn on_sample(&mut self, now: Instant, sample: NtpSample) {
        if let Some((at, time)) = self.last_sample.replace((now, sample.time)) {
            self.refine_rate(now.since(at), sample.time.nanos_after(time));
        }
        self.generation = self.generation.max(1);
        self.follow_server(now, sample.time, TimeSource::Ntp(sample.server));
    }

    /// Updates the rate with the fact that `true_ns` passed on the server while this machine counted `span`.
    fn refine_rate(&mut self, span: Duration, true_ns: i64) {
        let span_ns = i128::from(span.as_nanos()).max(1);
        let measured = ((i128::from(true_ns) - span_ns) << RATE_SHIFT) / span_ns;
        if measured.abs() > RATE_MAX {
            return;
        }

        let mut error = measured - i128::from(self.clock.rate);
        if self.rate_span == RATE_WINDOW {
            error = error.clamp(-RATE_CHANGE_MAX, RATE_CHANGE_MAX);
        }
        self.rate_span = self.rate_span.saturating_add(span).min(RATE_WINDOW);
        let total_ns = i128::from(self.rate_span.as_nanos()).max(span_ns);
        self.clock.rate += (error * span_ns / total_ns) as i64;
    }

    fn follow_server(&mut self, now: Instant, time: WallTime, source: TimeSource) {
        let is_step = self.maybe_step_out(now, time, STEPOUT) || !self.is_synchronized;
        let adjustment = if is_step {
            self.far_off_since = None;
            self.clock.set(now, time, source)
        } else if self.far_off_since.is_some() {
            // The reply may be wrong, and also the last one, so that nothing would end the slewing.
            return;
        } else if self.is_within(now, time, LARGE_OFFSET) {
            self.clock.slew(now, time, source, SLEW_DIVISOR)
        } else {
            self.clock.slew(now, time, source, FAST_SLEW_DIVISOR)
        };
        self.adjustment = Some(adjustment);
        self.is_synchronized = true;
    }

    /// Returns `true` once the offset from `time` has exceeded `SLEW_OFFSET_MAX` for the duration `stepout`.
    ///
    /// The caller must then step the clock, because this restarts the wait.
    fn maybe_step_out(&mut self, now: Instant, time: WallTime, stepout: Duration) -> bool {
        if self.is_within(now, time, SLEW_OFFSET_MAX) {
            self.far_off_since = None;
            return false;
        }
        self.far_off_since.get_or_insert(now);
        let expired = self.far_off_since.take_if(|since| now >= *since + stepout);
        expired.is_some()
    }

    fn is_within(&self, now: Instant, time: WallTime, tolerance: Duration) -> bool {
        let offset_ns = self.clock.offset_ns(now, time);
        offset_ns.is_some_and(|it| it.unsigned_abs() <= tolerance.as_nanos())
    }

    /// Follows the voters' clocks, unless this node has a time server. Call this about once a second.
    pub fn follow_peers(&mut self, now: Instant, peers: PeerClocks) {
        let mut clocks = peers.others;
        if peers.is_voter {
            clocks.push(PeerClock {
                time: self.clock.at(now),
                rank: self.rank(now),
            });
        }
        if clocks.len() <= peers.voter_count / 2 {
            return;
        }
        let majority_since = *self.majority_since.get_or_insert(now);
        let is_complete = clocks.len() >= peers.voter_count;

        // Machines with flat batteries must not outvote one that knows the date.
        let is_plausible = |clock: &PeerClock| clock.time >= Some(self.earliest);
        let has_plausible = clocks.iter().any(is_plausible);
        let is_wrong = self.date(now).is_none_or(|it| it.is_wrong);
        if has_plausible {
            clocks.retain(is_plausible);
        } else if !is_wrong {
            return;
        }

        let generations = clocks.iter().map(|it| it.rank.generation);
        let generation = generations.max().unwrap_or(0);
        if self.has_server(now) {
            self.generation = generation.max(1);
            return;
        }

        let has_server = clocks.iter().any(|it| it.rank.has_server);
        let is_step = if is_wrong && has_plausible {
            true
        } else if has_server {
            !self.is_synchronized
        } else {
            self.generation != generation.max(1)
        };
        if is_step && !is_complete && now < majority_since + ALL_VOTERS_TIMEOUT {
            return;
        }

        clocks.retain(|it| it.rank.has_server || (!has_server && it.rank.generation == generation));
        // A node that joins a group of clocks picks the nearer of two medians, so that one failed clock cannot step it.
        let is_joining = is_step && generation > 0;
        let own = self.clock.at(now).filter(|_| is_joining);
        let Some(time) = median(&clocks, own) else {
            return;
        };

        self.generation = generation.max(1);
        self.is_synchronized |= has_server;

        let is_stepped_out = if has_server {
            self.maybe_step_out(now, time, STEPOUT)
        } else if count_near(&clocks, time) > peers.voter_count / 2 {
            self.maybe_step_out(now, time, MAJORITY_STEPOUT)
        } else {
            // Without a majority that agrees, this node's clock may be the right one, so do not step it.
            self.far_off_since = None;
            false
        };
        self.move_to_peers(now, time, is_step || is_stepped_out);
    }

    fn move_to_peers(&mut self, now: Instant, time: WallTime, is_step: bool) {
        if self.is_within(now, time, PEER_TOLERANCE) && !self.clock.is_slewing(now) {
            return;
        }
        let source = TimeSource::Cluster;
        self.adjustment = Some(if is_step {
            self.clock.set(now, time, source)
        } else {
            self.clock.slew(now, time, source, PEER_SLEW_DIVISOR)
        });
    }

    /// Sets the date for an administrator. If there is a time server, it is asked at once, and may step the clock again.
    pub fn set_date(&mut self, now: Instant, time: WallTime) {
        self.adjustment = Some(self.clock.set(now, time, TimeSource::Admin));
        self.generation = self.generation.max(1).saturating_add(1);
        self.is_synchronized = false;
        self.last_sample = None;
        self.client.next = now;
    }

    /// Takes the latest unreported clock adjustment.
    pub const fn take_adjustment(&mut self) -> Option<ClockAdjustment> {
        self.adjustment.take()
    }

    /// Returns whether the real-time clock should be written after `adjustment`, and assumes that it then is.
    pub fn maybe_claim_rtc_write(&mut self, adjustment: &ClockAdjustment) -> bool {
        let is_due = adjustment.is_step() || adjustment.at >= self.rtc_due;
        if !is_due || adjustment.source == TimeSource::Rtc || adjustment.time < self.earliest {
            return false;
        }
        self.rtc_due = adjustment.at + RTC_INTERVAL;
        true
    }
}

/// The median of the clocks. Of two medians, it is the one nearer to `own`, or else the earlier one, because a clock
/// that is ahead would expire keys and certificates.
fn median(clocks: &[PeerClock], own: Option<WallTime>) -> Option<WallTime> {
    let times = clocks.iter().filter_map(|it| it.time);
    let mut times: Vec<u64> = times.map(WallTime::as_nanos).collect();
    times.sort_unstable();

    let upper = *times.get(times.len() / 2)?;
    let lower = times[(times.len() - 1) / 2];
    let is_upper_nearer = own.is_some_and(|it| it.as_nanos() > lower.midpoint(upper));
    let nanos = if is_upper_nearer { upper } else { lower };
    Some(WallTime::from_nanos(nanos))
}

/// Counts the clocks that are at most `SLEW_OFFSET_MAX` from `time`.
fn count_near(clocks: &[PeerClock], time: WallTime) -> usize {
    let times = clocks.iter().filter_map(|it| it.time);
    let offsets = times.map(|it| it.as_nanos().abs_diff(time.as_nanos()));
    let near = offsets.filter(|it| *it <= SLEW_OFFSET_MAX.as_nanos());
    near.count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::net::Ipv4Addr;
    use rayos_base::prng::Prng;

    const START_SECS: u64 = 1_900_000_000;
    const HOUR: i64 = 3600;
    const YEAR: i64 = 365 * 24 * HOUR;

    fn true_time(second: u64) -> WallTime {
        WallTime::from_secs(START_SECS + second)
    }

    struct Node {
        keeper: TimeKeeper,
        drift_ppm: i64,
        steps: usize,
    }

    impl Node {
        fn new(rtc_error_secs: i64, drift_ppm: i64) -> Self {
            let rtc = WallTime::from_secs(START_SECS.saturating_add_signed(rtc_error_secs));
            let earliest = WallTime::EARLIEST_PLAUSIBLE;
            let mut keeper = TimeKeeper::new(1, None, None, Some((Instant::ZERO, rtc)), earliest);
            keeper.take_adjustment();
            Self {
                keeper,
                drift_ppm,
                steps: 0,
            }
        }

        fn now(&self, second: u64) -> Instant {
            Instant::from_nanos(second * (1_000_000_000 + 1_000 * self.drift_ppm) as u64)
        }

        fn clock(&self, second: u64) -> PeerClock {
            PeerClock {
                time: self.keeper.clock.at(self.now(second)),
                rank: self.keeper.rank(self.now(second)),
            }
        }

        fn error_ms(&self, second: u64) -> i64 {
            let time = self.clock(second).time.unwrap();
            time.nanos_after(true_time(second)) / 1_000_000
        }

        fn sample(&mut self, second: u64, time: WallTime) {
            let server = Ipv4Addr::LOCALHOST.into();
            self.keeper
                .on_sample(self.now(second), NtpSample { server, time });
            self.count_step();
        }

        fn count_step(&mut self) {
            let adjustment = self.keeper.take_adjustment();
            self.steps += usize::from(adjustment.is_some_and(|it| it.is_step()));
        }
    }

    /// Lets the nodes follow each other, and returns the largest difference between them after the first three seconds.
    fn run(nodes: &mut [Node], voter_count: usize, seconds: core::ops::Range<u64>) -> i64 {
        let mut spread_ms = 0;
        for second in seconds.clone() {
            for index in 0..nodes.len() {
                let others = (0..nodes.len()).filter(|it| *it != index);
                let peers = PeerClocks {
                    others: others.map(|it| nodes[it].clock(second)).collect(),
                    voter_count,
                    is_voter: true,
                };
                let node = &mut nodes[index];
                node.keeper.follow_peers(node.now(second), peers);
                node.count_step();
            }
            let errors = || nodes.iter().map(|it| it.error_ms(second));
            if second >= seconds.start + 3 {
                spread_ms = spread_ms.max(errors().max().unwrap() - errors().min().unwrap());
            }
        }
        spread_ms
    }

    #[test]
    fn a_drifting_clock_is_stepped_once_and_stays_near_a_noisy_server() {
        for (rtc_error, drift_ppm) in [(5 * HOUR, 200), (-4 * YEAR, -200), (9 * YEAR, 1_000)] {
            let mut node = Node::new(rtc_error, drift_ppm);
            let mut prng = Prng::new(1);
            let mut interval = 64;
            let mut due = 0;
            for second in 0..100_000 {
                if second == due {
                    let noise = Duration::from_micros(prng.below(10_000));
                    node.sample(second, true_time(second) + noise);
                    due += interval;
                    interval = (2 * interval).min(1_024);
                }
                assert!(node.error_ms(second).abs() < 100, "{drift_ppm} {second}");
            }
            assert_eq!(node.steps, 1);
            // The rate carries the clock through half a day without the server.
            assert!(node.error_ms(143_200).abs() < 100, "{drift_ppm}");
        }
    }

    #[test]
    fn clocks_from_before_the_build_do_not_outvote_a_plausible_one() {
        let mut nodes = [-11 * YEAR, -10 * YEAR, 0].map(|error| Node::new(error, 0));
        // The first two have founded the cluster and agree with each other.
        run(&mut nodes[..2], 2, 0..10);
        assert!(nodes[0].keeper.date(nodes[0].now(10)).unwrap().is_wrong);

        // The third joins without a vote at first.
        let peers = PeerClocks {
            others: nodes[..2].iter().map(|it| it.clock(10)).collect(),
            voter_count: 2,
            is_voter: false,
        };
        nodes[2].keeper.follow_peers(nodes[2].now(10), peers);

        run(&mut nodes, 3, 11..20);
        for node in &nodes {
            assert_eq!(node.error_ms(20), 0);
            assert!(!node.keeper.date(node.now(20)).unwrap().is_wrong);
        }
    }

    #[test]
    fn a_date_from_before_the_build_is_not_written_to_the_rtc() {
        let mut keeper = Node::new(0, 0).keeper;
        for (time, is_written) in [(WallTime::from_secs(1), false), (true_time(0), true)] {
            keeper.set_date(Instant::ZERO, time);
            let adjustment = keeper.take_adjustment().unwrap();
            assert_eq!(keeper.maybe_claim_rtc_write(&adjustment), is_written);
        }
    }

    #[test]
    fn a_later_jump_of_the_server_is_slewed() {
        let mut node = Node::new(0, 0);
        node.sample(0, true_time(0));
        node.sample(1_000, true_time(940));
        assert_eq!(node.steps, 0);
        assert_eq!(node.error_ms(1_012), -1_000);
        assert_eq!(node.error_ms(2_000), -60_000);
    }

    #[test]
    fn a_wrong_first_reply_is_stepped_away_on_all_nodes_and_a_wrong_later_one_is_ignored() {
        let mut nodes = [0; 3].map(|drift_ppm| Node::new(0, drift_ppm));
        nodes[0].sample(0, true_time(YEAR as u64));
        run(&mut nodes, 3, 0..64);
        assert_eq!(nodes[2].error_ms(64), YEAR * 1_000);

        for second in [64, 448] {
            nodes[0].sample(second, true_time(second));
            run(&mut nodes, 3, second..second + 384);
        }
        assert!(nodes.iter().all(|it| it.error_ms(832) == 0));

        nodes[0].sample(832, true_time(YEAR as u64));
        assert_eq!(nodes[0].error_ms(100_000), 0);
    }

    #[test]
    fn without_a_server_the_nodes_agree_on_the_median() {
        let clocks = [(9 * YEAR, 200), (0, -200), (-5 * HOUR, 0), (HOUR, 2_000)];
        for count in 2..=4 {
            let clocks = clocks[..count].iter();
            let mut nodes: Vec<_> = clocks.map(|it| Node::new(it.0, it.1)).collect();
            assert!(run(&mut nodes, count, 0..10_000) < 100, "{count}");
            assert!(nodes.iter().all(|it| it.steps <= 1));
            assert!(nodes[0].error_ms(10_000).abs() <= 2_100, "{count}");
        }
    }

    #[test]
    fn a_majority_waits_a_minute_for_the_other_voters_and_a_late_one_joins_it() {
        let mut nodes = std::vec![Node::new(0, 0), Node::new(YEAR, 0)];
        assert!(run(&mut nodes, 3, 0..60) > 1_000);
        assert_eq!(run(&mut nodes, 3, 60..70), 0);
        nodes.push(Node::new(-YEAR, 0));
        assert_eq!(run(&mut nodes, 3, 70..80), 0);
        assert_eq!(nodes[2].error_ms(80), 0);
    }

    #[test]
    fn a_clock_that_stays_far_from_a_majority_is_stepped_but_one_voter_of_two_steps_no_other() {
        for error in [-YEAR, YEAR] {
            let mut nodes = [0; 3].map(|drift_ppm| Node::new(0, drift_ppm));
            run(&mut nodes, 3, 0..10);
            let now = nodes[0].now(10);
            let time = WallTime::from_secs((START_SECS + 10).saturating_add_signed(error));
            nodes[0].keeper.clock.set(now, time, TimeSource::Cluster);

            run(&mut nodes[..2], 2, 10..1_000);
            assert!(nodes.iter().all(|it| it.steps == 0));

            run(&mut nodes, 3, 1_000..1_059);
            assert_eq!(nodes[0].steps, 0);
            run(&mut nodes, 3, 1_059..1_070);
            assert_eq!(nodes.each_ref().map(|it| it.steps), [1, 0, 0]);
            assert!(run(&mut nodes, 3, 3_000..3_010) < 100);
        }
    }

    #[test]
    fn an_administrator_outranks_the_median_and_a_server_outranks_both() {
        let mut nodes = [0, 200, -200].map(|drift_ppm| Node::new(-YEAR, drift_ppm));
        run(&mut nodes, 3, 0..10);
        let now = nodes[2].now(10);
        nodes[2].keeper.set_date(now, true_time(70));
        assert!(run(&mut nodes, 3, 10..20) < 100);
        assert!((nodes[0].error_ms(20) - 60_000).abs() < 100);

        nodes[0].sample(20, true_time(20));
        assert!(run(&mut nodes, 3, 20..3_000) < 100);
        assert_eq!(nodes[0].error_ms(3_000), 0);
    }
}
