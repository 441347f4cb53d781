//! Packet traces of loss, delay, duplication and flow control.

use super::script::{accepted, check};

#[test]
fn three_sacked_segments_trigger_fast_retransmit() {
    check(accepted!(
        "write 14600
  > A 1+1460 ack 1 win 2048
  > A 1461+1460 ack 1 win 2048
  > A 2921+1460 ack 1 win 2048
  > A 4381+1460 ack 1 win 2048
  > A 5841+1460 ack 1 win 2048
  > A 7301+1460 ack 1 win 2048
  > A 8761+1460 ack 1 win 2048
  > A 10221+1460 ack 1 win 2048
  > A 11681+1460 ack 1 win 2048
  > PA 13141+1460 ack 1 win 2048
+10
< A 1 ack 1 win 64000 sack 1461-2921
< A 1 ack 1 win 64000 sack 1461-4381
< A 1 ack 1 win 64000 sack 1461-5841
  > A 1+1460 ack 1 win 2048
window
  = 7 segments
+10
< A 1 ack 14601 win 64000
window
  = 7 segments
"
    ));
}

#[test]
fn without_sack_three_duplicate_acks_trigger_fast_retransmit() {
    check(
        "listen
< S 0 win 64000 mss 1460
  > SA 0 ack 1 win 65535 mss 1460
+10
< A 1 ack 1 win 64000
write 14600
  > A 1+1460 ack 1 win 65535
  > A 1461+1460 ack 1 win 65535
  > A 2921+1460 ack 1 win 65535
  > A 4381+1460 ack 1 win 65535
  > A 5841+1460 ack 1 win 65535
  > A 7301+1460 ack 1 win 65535
  > A 8761+1460 ack 1 win 65535
  > A 10221+1460 ack 1 win 65535
  > A 11681+1460 ack 1 win 65535
  > PA 13141+1460 ack 1 win 65535
+10
< A 1 ack 1 win 64000
< A 1 ack 1 win 64000
< A 1 ack 1 win 64000
  > A 1+1460 ack 1 win 65535
+10
< A 1 ack 4381 win 64000
  > A 4381+1460 ack 1 win 65535
+10
< A 1 ack 14601 win 64000
",
    );
}

#[test]
fn a_lost_tail_is_found_by_a_probe() {
    check(accepted!(
        "write 5840
  > A 1+1460 ack 1 win 2048
  > A 1461+1460 ack 1 win 2048
  > A 2921+1460 ack 1 win 2048
  > PA 4381+1460 ack 1 win 2048
+10
< A 1 ack 2921 win 64000
+40
  > PA 4381+1460 ack 1 win 2048 @30
+10
< A 1 ack 2921 win 64000 sack 4381-5841
  > A 2921+1460 ack 1 win 2048
+10
< A 1 ack 5841 win 64000
+1000
window
  = 7 segments
"
    ));
}

#[test]
fn retransmissions_back_off_exponentially() {
    check(accepted!(
        "write 1000
  > PA 1+1000 ack 1 win 2048
+10000
  > PA 1+1000 ack 1 win 2048 @120
  > PA 1+1000 ack 1 win 2048 @330
  > PA 1+1000 ack 1 win 2048 @750
  > PA 1+1000 ack 1 win 2048 @1590
  > PA 1+1000 ack 1 win 2048 @3270
  > PA 1+1000 ack 1 win 2048 @6630
< A 1 ack 1001 win 64000
window
  = 1 segments
"
    ));
}

#[test]
fn a_closed_window_is_probed_until_it_opens() {
    check(accepted!(
        "< A 1 ack 1 win 0
write 3000
+5000
  > A 0+1 ack 1 win 2048 @210
  > A 0+1 ack 1 win 2048 @630
  > A 0+1 ack 1 win 2048 @1470
  > A 0+1 ack 1 win 2048 @3150
< A 1 ack 1 win 0
+3000
  > A 0+1 ack 1 win 2048 @1510
< A 1 ack 1 win 64000
  > A 1+1460 ack 1 win 2048
  > A 1461+1460 ack 1 win 2048
  > PA 2921+80 ack 1 win 2048
"
    ));
}

#[test]
fn a_dsack_for_a_window_probe_does_not_widen_the_reorder_window() {
    // The loss is detected after a quarter of the minimum RTT, as without a probe.
    check(accepted!(
        "write 1460
  > PA 1+1460 ack 1 win 2048
+20
< A 1 ack 1461 win 0
write 2920
+300
  > A 1460+1 ack 1 win 2048 @211
< A 1 ack 1461 sack 1460-1461 win 64000
  > A 1461+1460 ack 1 win 2048
  > PA 2921+1460 ack 1 win 2048
+20
< A 1 ack 1461 sack 2921-4381 win 64000
+50
  > A 1461+1460 ack 1 win 2048 @2
"
    ));
}

#[test]
fn our_window_closes_and_opens_again() {
    check(accepted!(
        "< A 1+40000 ack 1 win 64000
  > A 1 ack 40001 win 1423
  ! Readable
< A 40001+25535 ack 1 win 64000
  > A 1 ack 65536 win 1024
  ! Readable
< A 65536+65535 ack 1 win 64000
  > A 1 ack 131071 win 0
  ! Readable
< A 131071+40000 ack 1 win 64000
  > A 1 ack 131073 win 0
  ! Readable
read
  = 131072
  > A 1 ack 131073 win 2048
"
    ));
}

#[test]
fn an_unscaled_window_reopens_after_the_buffer_has_grown() {
    check(
        "listen
< S 0 win 64000 mss 1460
  > SA 0 ack 1 win 65535 mss 1460
+10
< A 1 ack 1 win 64000
< A 1+20000 ack 1 win 64000
  > A 1 ack 20001 win 65535
  ! Readable
read
  = 20000
< A 20001+20000 ack 1 win 64000
  > A 1 ack 40001 win 65535
  ! Readable
read
  = 20000
< A 40001+20000 ack 1 win 64000
  > A 1 ack 60001 win 65535
  ! Readable
read
  = 20000
< A 60001+20000 ack 1 win 64000
  > A 1 ack 80001 win 65535
  ! Readable
read
  = 20000
< A 80001+20000 ack 1 win 64000
  > A 1 ack 100001 win 65535
  ! Readable
read
  = 20000
< A 100001+20000 ack 1 win 64000
  > A 1 ack 120001 win 65535
  ! Readable
read
  = 20000
< A 120001+20000 ack 1 win 64000
  > A 1 ack 140001 win 65535
  ! Readable
read
  = 20000
< A 140001+20000 ack 1 win 64000
  > A 1 ack 160001 win 65535
  ! Readable
read
  = 20000
< A 160001+65000 ack 1 win 64000
  > A 1 ack 225001 win 65535
  ! Readable
< A 225001+65000 ack 1 win 64000
  > A 1 ack 290001 win 65535
  ! Readable
< A 290001+65000 ack 1 win 64000
  > A 1 ack 355001 win 65535
  ! Readable
< A 355001+65000 ack 1 win 64000
  > A 1 ack 420001 win 2144
  ! Readable
< A 420001+1600 ack 1 win 64000
  > A 1 ack 421601 win 544
  ! Readable
read
  = 261600
  > A 1 ack 421601 win 65535
",
    );
}

#[test]
fn out_of_order_data_is_sacked_and_buffered() {
    check(accepted!(
        "< A 1001+1000 ack 1 win 64000
  > A 1 ack 1 sack 1001-2001 win 2048
< A 3001+1000 ack 1 win 64000
  > A 1 ack 1 sack 3001-4001 sack 1001-2001 win 2048
< A 1001+1000 ack 1 win 64000
  > A 1 ack 1 sack 1001-2001 sack 1001-2001 sack 3001-4001 win 2048
< A 1+1000 ack 1 win 64000
  > A 1 ack 2001 sack 3001-4001 win 2016
  ! Readable
< A 2001+1000 ack 1 win 64000
  > A 1 ack 4001 win 1985
  ! Readable
read
  = 4000
"
    ));
}

#[test]
fn a_duplicate_segment_is_reported_by_dsack() {
    check(accepted!(
        "< A 1+1000 ack 1 win 64000
  > A 1 ack 1001 win 2032
  ! Readable
< A 1+1000 ack 1 win 64000
  > A 1 ack 1001 sack 1-1001 win 2032
"
    ));
}

#[test]
fn acks_are_delayed_when_not_urgent() {
    // The first 16 ACKs are immediate; later ones follow within 40 ms or on the second full segment. A peer that waits
    // for each ACK is not delayed every time.
    check(
        "listen
< S 0 win 64000 mss 1460 sackok
  > SA 0 ack 1 win 65535 mss 1460 sackok
+10
< A 1 ack 1 win 64000
< A 1+10 ack 1 win 64000
  > A 1 ack 11 win 65525
  ! Readable
< A 11+10 ack 1 win 64000
  > A 1 ack 21 win 65515
  ! Readable
< A 21+10 ack 1 win 64000
  > A 1 ack 31 win 65505
  ! Readable
< A 31+10 ack 1 win 64000
  > A 1 ack 41 win 65495
  ! Readable
< A 41+10 ack 1 win 64000
  > A 1 ack 51 win 65485
  ! Readable
< A 51+10 ack 1 win 64000
  > A 1 ack 61 win 65475
  ! Readable
< A 61+10 ack 1 win 64000
  > A 1 ack 71 win 65465
  ! Readable
< A 71+10 ack 1 win 64000
  > A 1 ack 81 win 65455
  ! Readable
< A 81+10 ack 1 win 64000
  > A 1 ack 91 win 65445
  ! Readable
< A 91+10 ack 1 win 64000
  > A 1 ack 101 win 65435
  ! Readable
< A 101+10 ack 1 win 64000
  > A 1 ack 111 win 65425
  ! Readable
< A 111+10 ack 1 win 64000
  > A 1 ack 121 win 65415
  ! Readable
< A 121+10 ack 1 win 64000
  > A 1 ack 131 win 65405
  ! Readable
< A 131+10 ack 1 win 64000
  > A 1 ack 141 win 65395
  ! Readable
< A 141+10 ack 1 win 64000
  > A 1 ack 151 win 65385
  ! Readable
< A 151+10 ack 1 win 64000
  > A 1 ack 161 win 65375
  ! Readable
< A 161+1460 ack 1 win 64000
  ! Readable
< A 1621+1460 ack 1 win 64000
  > A 1 ack 3081 win 65535
  ! Readable
< A 3081+5000 ack 1 win 64000
  > A 1 ack 8081 win 65535
  ! Readable
< A 8081+10 ack 1 win 64000
  ! Readable
+100
  > A 1 ack 8091 win 65525 @40
< A 8091+10 ack 1 win 64000
  > A 1 ack 8101 win 65515
  ! Readable
",
    );
}

#[test]
fn nagle_delays_short_segments() {
    check(accepted!(
        "write 100
  > PA 1+100 ack 1 win 2048
write 100
write 100
+10
< A 1 ack 101 win 64000
  > PA 101+200 ack 1 win 2048
write 2000
  > A 301+1460 ack 1 win 2048
+10
< A 1 ack 301 win 64000
  > PA 1761+540 ack 1 win 2048
"
    ));
}

#[test]
fn a_lower_path_mtu_shrinks_segments() {
    check(accepted!(
        "write 2920
  > A 1+1460 ack 1 win 2048
  > PA 1461+1460 ack 1 win 2048
too-large 1000
  > A 1+960 ack 1 win 2048
  > A 961+960 ack 1 win 2048
  > A 1921+960 ack 1 win 2048
  > PA 2881+40 ack 1 win 2048
"
    ));
}

#[test]
fn a_spurious_recovery_is_undone() {
    check(
        "listen
< S 0 win 64000 mss 1460 sackok ws 0 ts 1000
  > SA 0 ack 1 win 65535 mss 1460 sackok ws 6 ts 1000
+10
< A 1 ack 1 win 64000 ts 1010
write 14480
  > A 1+1448 ack 1 win 2048 ts 1010
  > A 1449+1448 ack 1 win 2048 ts 1010
  > A 2897+1448 ack 1 win 2048 ts 1010
  > A 4345+1448 ack 1 win 2048 ts 1010
  > A 5793+1448 ack 1 win 2048 ts 1010
  > A 7241+1448 ack 1 win 2048 ts 1010
  > A 8689+1448 ack 1 win 2048 ts 1010
  > A 10137+1448 ack 1 win 2048 ts 1010
  > A 11585+1448 ack 1 win 2048 ts 1010
  > PA 13033+1448 ack 1 win 2048 ts 1010
window
  = 10 segments
+300
  > PA 13033+1448 ack 1 win 2048 ts 1010 @30
  > A 1+1448 ack 1 win 2048 ts 1010 @240
window
  = 1 segments
< A 1 ack 2897 win 64000 ts 1020 first
window
  = 10 segments
",
    );
}
