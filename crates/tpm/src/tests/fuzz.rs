//! Tests that every command ends, whatever values the registers return.

use super::*;

const SEEDS: u64 = 10_000;
const TIMEOUT: Duration = Duration::from_millis(10_000);
/// Corruption rates. With a rate of n, one in n register reads is corrupted.
const RATES: [u64; 6] = [2, 3, 8, 30, 100, 400];

#[test]
fn every_command_ends_despite_random_registers() {
    for interface in [Tis, Crb] {
        let mut good = 0;
        for seed in 0..SEEDS {
            let mut prng = Prng::new(seed);
            let rate = RATES[prng.below(RATES.len() as u64) as usize];
            let command = command(10 + prng.below(300) as usize);
            let (model, mut port) = open(interface, Defect::Random(rate));
            model.state().prng = prng;
            let run = run(&mut *port, &model, Instant::from_nanos(seed), &command);
            assert!(run.took <= TIMEOUT, "{interface:?}, seed {seed}");
            good += u64::from(run.result.is_ok());
        }
        // Some commands must succeed. Otherwise the fuzzer may never have got past the first register.
        assert!(good > SEEDS / 20, "{good}");
    }
}

#[test]
fn after_random_registers_a_correct_device_is_used_again() {
    for seed in 0..200 {
        let (model, mut port) = open(Tis, Defect::Random(3));
        model.state().prng = Prng::new(seed);
        let command = command(40);
        for _ in 0..7 {
            run(&mut *port, &model, Instant::ZERO, &command);
        }
        model.state().defect = Defect::None;
        let honest = run(&mut *port, &model, Instant::ZERO + TIMEOUT, &command);
        assert!(honest.result.is_ok(), "seed {seed}: {:?}", honest.result);
    }
}
