;; Prints a line. With one argument it then sleeps for two seconds, and otherwise for years.
(module
  (import "wasi_snapshot_preview1" "args_sizes_get" (func $arguments (param i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "poll_oneoff" (func $poll (param i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 1)
  (data (i32.const 256) "\08\01\00\00\05\00\00\00yawn\n")
  (func (export "_start")
    (drop (call $write (i32.const 1) (i32.const 256) (i32.const 1) (i32.const 200)))
    (drop (call $arguments (i32.const 200) (i32.const 204)))
    (i32.store (i32.const 16) (i32.const 1))
    (i64.store (i32.const 24) (select (i64.const 2_000_000_000) (i64.const 100_000_000_000_000_000)
      (i32.eq (i32.load (i32.const 200)) (i32.const 2))))
    (drop (call $poll (i32.const 0) (i32.const 64) (i32.const 1) (i32.const 128)))))
