//! Fuzzes the transports: with any register values, every command ends.

use super::crb_model::{self, CrbModel};
use super::tis_model::{self, TisModel};
use super::{command, run};
use crate::crb::Crb;
use crate::tis::Tis;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};

const SEEDS: u64 = 10_000;
const TIMEOUT: Duration = Duration::from_millis(10_000);
/// Corruption rates. With a rate of n, one in n register reads is corrupted.
const RATES: [u64; 6] = [2, 3, 8, 30, 100, 400];

fn fuzz(mut one: impl FnMut(u64, u64, Instant, &[u8]) -> (Duration, bool)) {
    let mut good = 0;
    for seed in 0..SEEDS {
        let mut prng = Prng::new(seed);
        let rate = RATES[prng.below(RATES.len() as u64) as usize];
        let command = command(10 + prng.below(300) as usize);
        let (took, is_good) = one(seed, rate, Instant::from_nanos(seed), &command);
        assert!(took <= TIMEOUT, "seed {seed}");
        good += u64::from(is_good);
    }
    // Some commands must succeed, or only the first register was tested.
    assert!(good > SEEDS / 20, "{good}");
}

#[test]
fn every_tis_command_ends_despite_random_registers() {
    fuzz(|seed, rate, now, command| {
        let model = TisModel::new(tis_model::Defect::None, seed);
        let mut port = Tis::open(model.clone()).unwrap();
        model.set_defect(tis_model::Defect::Random(rate));
        let run = run(&mut port, &model, now, command);
        (run.took, run.result.is_ok())
    });
}

#[test]
fn every_crb_command_ends_despite_random_registers() {
    fuzz(|seed, rate, now, command| {
        let model = CrbModel::new(crb_model::Defect::None, seed);
        let mut port = Crb::open(model.clone()).unwrap();
        model.set_defect(crb_model::Defect::Random(rate));
        let run = run(&mut port, &model, now, command);
        (run.took, run.result.is_ok())
    });
}

#[test]
fn after_random_registers_a_correct_device_is_used_again() {
    for seed in 0..200 {
        let model = TisModel::new(tis_model::Defect::None, seed);
        let mut port = Tis::open(model.clone()).unwrap();
        let command = command(40);
        for _ in 0..7 {
            model.set_defect(tis_model::Defect::Random(3));
            run(&mut port, &model, Instant::ZERO, &command);
        }
        model.set_defect(tis_model::Defect::None);
        let honest = run(&mut port, &model, Instant::ZERO + TIMEOUT, &command);
        assert!(honest.result.is_ok(), "seed {seed}: {:?}", honest.result);
    }
}
