//! The options of `rt create`, `rt policy` and `rt latency`.

use super::Client;
use crate::workloads::name::{self, Name};
use rayos_base::failure::Failure;
use rayos_base::options::{Choice, read};
use rayos_base::quantity::parse_duration;
use rayos_base::tenant::Tenant;
use rayos_realtime::spec::{
    NEVER, Nanos, PERIOD_MAX, PERIOD_MIN, PRIORITY_MAX, RealTimeSpec, RealTimeWork, Resource,
    SchedulingAlgorithm, Strictness,
};

const TIME: &str = "a time, such as 500us or 10ms";
const DAY: Nanos = 86_400 * PERIOD_MAX;

pub struct TaskOptions {
    pub spec: RealTimeSpec,
    pub core: Option<usize>,
    pub client: Option<Client>,
    pub group: Option<Name>,
    pub service: Option<Name>,
    deadline: Option<Nanos>,
    run: Option<Nanos>,
}

fn time(word: &str) -> Option<Nanos> {
    Some(parse_duration(word)?.as_nanos())
}

/// Options that can be changed on an existing task.
pub const TIMING: &[Choice<TaskOptions>] = choices! { it, word;
    "--policy" "fixed, rm, dm, edf, llf, share, cbs or sporadic" => it.spec.algorithm = SchedulingAlgorithm::parse(word)?;
    "--budget" TIME => it.spec.budget = time(word)?;
    "--period" TIME => it.spec.period = time(word)?;
    "--deadline" TIME => it.deadline = Some(time(word)?);
    "--priority" "1 to 99" => it.spec.priority = word.parse().ok().filter(|it| (1..=PRIORITY_MAX).contains(it))?;
    "--weight" "1 to 1000" => it.spec.weight = word.parse().ok().filter(|it| (1..=1000).contains(it))?;
    "--hard" "" => it.spec.strictness = Strictness::Hard;
    "--firm" "" => it.spec.strictness = Strictness::Firm;
    "--soft" "" => it.spec.strictness = Strictness::Soft;
    "--run" "a time, or forever" => it.run = Some(if word == "forever" { NEVER } else { time(word)? });
};

pub const PLACEMENT: &[Choice<TaskOptions>] = choices! { it, word;
    "--core" "a number" => it.core = Some(word.parse().ok()?);
    "--container" "a name" => it.set_work(RealTimeWork::Tenant, Some(Client::Container(name::parse(word)?)));
    "--vm" "a name" => it.set_work(RealTimeWork::Tenant, Some(Client::Guest(name::parse(word)?)));
    "--tenant" "0 to 63" => it.set_work(RealTimeWork::Tenant, Some(Client::Tenant(Tenant::parse(word).filter(|it| !it.is_leased())?)));
    "--group" "" => it.set_work(RealTimeWork::Group, None);
    "--service" "" => it.set_work(RealTimeWork::Service, None);
    "--in" "a group" => it.group = Some(name::parse(word)?);
    "--call" "a service" => it.service = Some(name::parse(word)?);
    "--lock" "0 to 255" => it.spec.resource = Some(Resource::Lock(word.parse().ok()?));
    "--hold" TIME => it.spec.hold = time(word)?;
};

impl TaskOptions {
    pub fn of(spec: RealTimeSpec, core: Option<usize>) -> Self {
        let deadline = (spec.deadline != spec.period).then_some(spec.deadline);
        Self {
            spec,
            core,
            client: None,
            group: None,
            service: None,
            deadline,
            run: None,
        }
    }

    fn set_work(&mut self, work: RealTimeWork, client: Option<Client>) {
        (self.spec.work, self.client) = (work, client);
    }

    /// Parses the options of a new task.
    pub fn read(arguments: &[&str]) -> Result<Self, Failure> {
        let defaults =
            RealTimeSpec::new(SchedulingAlgorithm::ConstantBandwidth, 0, PERIOD_MAX / 100);
        let mut options = Self::of(defaults, None);
        read(arguments, &[TIMING, PLACEMENT], &mut options)?;
        let spec = &mut options.spec;
        spec.deadline = options.deadline.unwrap_or(spec.period);
        // The rest of the budget is for interrupts and context switches.
        let run = if spec.has_budget() {
            spec.budget / 10 * 9
        } else {
            NEVER
        };
        spec.run = options.run.unwrap_or(run);
        Ok(options)
    }

    pub fn changed(spec: RealTimeSpec, arguments: &[&str]) -> Result<RealTimeSpec, Failure> {
        let mut options = Self::of(spec, None);
        read(arguments, &[TIMING], &mut options)?;
        options.spec.deadline = options.deadline.unwrap_or(options.spec.period);
        options.spec.run = options.run.unwrap_or(spec.run);
        options.spec.check()?;
        Ok(options.spec)
    }
}

pub struct ProbeOptions {
    pub span: Nanos,
    pub interval: Nanos,
    pub core: Option<usize>,
    pub has_load: bool,
}

pub const PROBE: &[Choice<ProbeOptions>] = choices! { it, word;
    "--for" "a time of up to 24h" => it.span = time(word).filter(|it| *it <= DAY)?;
    "--interval" "100us to 1s" => it.interval = time(word).filter(|it| (PERIOD_MIN..=PERIOD_MAX).contains(it))?;
    "--core" "a number" => it.core = Some(word.parse().ok()?);
    "--load" "" => it.has_load = true;
};
