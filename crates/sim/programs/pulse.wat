;; Prints a byte every 50 ms. It can migrate in the same way as `visits`.
(module
  (import "wasi_snapshot_preview1" "poll_oneoff" (func $poll (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 2)
  (global $state (export "rayos.state") (mut i32) (i32.const 0))
  (global (export "rayos.stack") (mut i32) (i32.const 0))
  (global $step (export "rayos.global.0") (mut i32) (i32.const 0))
  (data (i32.const 0) "\00\10\00\00\01\00\00\00")
  (func $is (param i32) (result i32) (i32.eq (global.get $step) (local.get 0)))
  (func (export "_start")
    (if (i32.eqz (global.get $state)) (then
      (memory.fill (i32.const 4096) (i32.const 46) (i32.const 80000))
      (i64.store (i32.const 88) (i64.const 50000000))))
    (loop $next
      (if (call $is (i32.const 0)) (then (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8)))))
      (if (call $is (i32.const 1)) (then (drop (call $poll (i32.const 64) (i32.const 128) (i32.const 1) (i32.const 8)))))
      (if (global.get $state) (then return))
      (global.set $step (i32.rem_u (i32.add (global.get $step) (i32.const 1)) (i32.const 2)))
      (br $next))))
