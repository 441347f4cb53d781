//! Weighted algorithms for choosing a back end.
//!
//! `source` is rendezvous hashing with one hash per unit of weight. A client maps to the same back end on every node,
//! and when a back end is removed only its own clients move.

use crate::backend::Backend;
use core::net::IpAddr;
use rayos_base::prng::Prng;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum BalanceAlgorithm {
        RoundRobin => "roundrobin",
        LeastConnections => "leastconn",
        Source => "source",
        Random => "random",
    }
}

/// Returns the index of the back end for this client. `share` gives a back end's effective weight, or 0 if it is
/// ineligible.
pub(crate) fn choose(
    algorithm: BalanceAlgorithm,
    backends: &mut [Backend],
    share: &dyn Fn(&Backend) -> u64,
    client: u64,
    prng: &mut Prng,
) -> Option<usize> {
    match algorithm {
        BalanceAlgorithm::RoundRobin => round_robin(backends, share, |_| 0),
        BalanceAlgorithm::LeastConnections => {
            round_robin(backends, share, |backend| backend.open as u64 + 1)
        }
        BalanceAlgorithm::Source => rendezvous(backends, share, client),
        BalanceAlgorithm::Random => {
            let mut draw = || weighted_random(backends.iter().map(share), prng);
            let (one, other) = (draw()?, draw()?);
            let load = |index: usize| {
                let backend = &backends[index];
                load(backend.open as u64 + 1, share(backend))
            };
            Some(if load(other) < load(one) { other } else { one })
        }
    }
}

/// Picks a random index with a probability proportional to its share.
pub(crate) fn weighted_random(
    shares: impl Iterator<Item = u64> + Clone,
    prng: &mut Prng,
) -> Option<usize> {
    let mut drawn = prng.below(shares.clone().sum());
    shares.enumerate().find_map(|(index, share)| {
        let is_chosen = drawn < share;
        drawn = drawn.saturating_sub(share);
        is_chosen.then_some(index)
    })
}

/// Picks the least busy back end, breaking ties by smooth weighted round-robin: each gains its share as credit, and the
/// chosen one pays the total.
fn round_robin(
    backends: &mut [Backend],
    share: &dyn Fn(&Backend) -> u64,
    busy: fn(&Backend) -> u64,
) -> Option<usize> {
    let mut total = 0;
    let mut best = None;
    for (index, backend) in backends.iter_mut().enumerate() {
        let share = share(backend);
        if share == 0 {
            continue;
        }
        backend.credit += share as i64;
        total += share as i64;
        let rank = (load(busy(backend), share), -backend.credit);
        if best.is_none_or(|(best_rank, _)| rank < best_rank) {
            best = Some((rank, index));
        }
    }
    let (_, index) = best?;
    backends[index].credit -= total;
    Some(index)
}

/// Load relative to the share, in arbitrary units.
fn load(busy: u64, share: u64) -> u64 {
    (busy << 32) / share.max(1)
}

fn rendezvous(backends: &[Backend], share: &dyn Fn(&Backend) -> u64, client: u64) -> Option<usize> {
    let candidates = backends.iter().enumerate();
    let candidates = candidates.filter(|(_, backend)| share(backend) > 0);
    let best = candidates.max_by_key(|(_, backend)| {
        let replicas = 0..u64::from(backend.weight);
        replicas
            .map(|replica| mix(client ^ mix(backend.identity.wrapping_add(replica))))
            .max()
    });
    best.map(|(index, _)| index)
}

/// A well-mixed hash that is the same on every node.
pub(crate) fn digest(bytes: &[u8]) -> u64 {
    let start = 0xcbf2_9ce4_8422_2325;
    let hash = bytes.iter().fold(start, |hash: u64, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    });
    mix(hash)
}

pub fn digest_of_address(address: IpAddr) -> u64 {
    match address {
        IpAddr::V4(address) => digest(&address.octets()),
        IpAddr::V6(address) => digest(&address.octets()),
    }
}

/// The MurmurHash3 finaliser: each input bit flips half of the output bits.
const fn mix(mut word: u64) -> u64 {
    word = (word ^ (word >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    word = (word ^ (word >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    word ^ (word >> 33)
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::net::{IpAddr, Ipv4Addr};
    use rayos_socket::packet::Endpoint;
    use std::vec::Vec;

    const CLIENTS: u64 = 20_000;

    fn backends(weights: &[u8]) -> Vec<Backend> {
        let weights = weights.iter().enumerate();
        let backends = weights.map(|(index, weight)| {
            let address = IpAddr::V4(Ipv4Addr::new(10, 0, 0, index as u8));
            Backend::new(Endpoint { address, port: 80 }, *weight)
        });
        backends.collect()
    }

    fn weight(backend: &Backend) -> u64 {
        backend.weight.into()
    }

    /// The index of the back end chosen for each client.
    fn choices(algorithm: BalanceAlgorithm, backends: &mut [Backend]) -> Vec<usize> {
        let prng = &mut Prng::new(1);
        let clients = 0..CLIENTS;
        let choice = clients.map(|client| choose(algorithm, backends, &weight, mix(client), prng));
        choice.map(|it| it.expect("there are some")).collect()
    }

    #[test]
    fn each_gets_its_share_whatever_the_algorithm() {
        for algorithm in [BalanceAlgorithm::RoundRobin, BalanceAlgorithm::Source] {
            let mut backends = backends(&[1, 2, 7]);
            let choices = choices(algorithm, &mut backends);
            for (index, weight) in [1, 2, 7].into_iter().enumerate() {
                let count = choices.iter().filter(|it| **it == index).count() as u64;
                let expected = CLIENTS * weight / 10;
                assert!(count.abs_diff(expected) < CLIENTS / 100, "{algorithm:?}");
            }
        }
    }

    #[test]
    fn weighted_round_robin_is_smooth() {
        let mut backends = backends(&[5, 1, 1]);
        let picks = choices(BalanceAlgorithm::RoundRobin, &mut backends);
        assert_eq!(picks[..7], [0, 0, 1, 0, 2, 0, 0]);
        assert_eq!(picks[..7], picks[7..14]);
    }

    #[test]
    fn when_one_of_ten_goes_only_its_own_clients_move() {
        let mut backends = backends(&[1; 10]);
        let before = choices(BalanceAlgorithm::Source, &mut backends);
        backends[3].weight = 0;
        let after = choices(BalanceAlgorithm::Source, &mut backends);
        let moved = before
            .iter()
            .zip(&after)
            .filter(|(one, other)| one != other);
        let moved: Vec<_> = moved.map(|(one, _)| *one).collect();
        assert!(moved.iter().all(|index| *index == 3));
        let share = moved.len() as u64 * 100 / CLIENTS;
        assert!((9..=11).contains(&share), "{share} % have moved");
    }

    #[test]
    fn the_least_busy_for_its_weight_is_next_and_idle_ones_take_turns() {
        for algorithm in [BalanceAlgorithm::LeastConnections, BalanceAlgorithm::Random] {
            let mut backends = backends(&[1, 1, 2]);
            let prng = &mut Prng::new(1);
            for _ in 0..400 {
                let index = choose(algorithm, &mut backends, &weight, 0, prng);
                backends[index.expect("there are some")].open += 1;
            }
            let open: Vec<_> = backends.iter().map(|it| it.open).collect();
            for (open, expected) in open.into_iter().zip([100_usize, 100, 200]) {
                assert!(open.abs_diff(expected) <= 8, "{algorithm:?}: {open}");
            }
        }
        let mut idle = backends(&[1; 4]);
        let picks = choices(BalanceAlgorithm::LeastConnections, &mut idle);
        assert_eq!(picks[..5], [0, 1, 2, 3, 0]);
    }

    #[test]
    fn backend_without_a_share_is_never_chosen() {
        for algorithm in BalanceAlgorithm::ALL {
            let mut backends = backends(&[0, 3, 0]);
            assert!(choices(algorithm, &mut backends).iter().all(|it| *it == 1));
            let nobody = choose(algorithm, &mut backends, &|_| 0, 1, &mut Prng::new(1));
            assert_eq!(nobody, None);
        }
    }
}
