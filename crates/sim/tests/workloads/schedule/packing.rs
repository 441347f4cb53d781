//! Replays recorded requests through the placement strategies.

use rayos_sim::packing;

#[test]
fn recorded_requests_are_packed_or_refused() {
    assert!(packing::replay(&"0.25, 0.1\n".repeat(9)).is_ok());
    for text in ["", "0.5", "2,0", "nan,0", &"1,1\n".repeat(300)] {
        assert!(packing::replay(text).is_err(), "{text}");
    }
}
