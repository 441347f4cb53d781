;; An HTTP handler: answers with its variables and the request's body. The body's first byte can ask for something else:
;; ! traps, ~ sleeps for ever, + prints without end, = prints the rest of the body and nothing before it.
;; It traps if its memory shows anything of an earlier request.
(module
  (import "wasi_snapshot_preview1" "environ_sizes_get" (func $sizes (param i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "environ_get" (func $variables (param i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_read" (func $read (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "poll_oneoff" (func $poll (param i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 1)
  (data (i32.const 256) "Content-Type: text/plain\n\n")
  (func $print (param $at i32) (param $length i32) (result i32)
    (i32.store (i32.const 0) (local.get $at))
    (i32.store (i32.const 4) (local.get $length))
    (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8)))
  (func $asks (param $byte i32) (result i32)
    (i32.eq (i32.load8_u (i32.const 65536)) (local.get $byte)))
  (func (export "_start")
    (if (i32.ne (memory.grow (i32.const 1)) (i32.const 1)) (then unreachable))
    (if (i32.or (i32.load (i32.const 8192)) (i32.load (i32.const 65536))) (then unreachable))
    (i32.store (i32.const 0) (i32.const 65536))
    (i32.store (i32.const 4) (i32.const 65536))
    (drop (call $read (i32.const 0) (i32.const 0) (i32.const 1) (i32.const 12)))
    (if (call $asks (i32.const 33)) (then unreachable))
    (if (call $asks (i32.const 126)) (then
      (i64.store (i32.const 88) (i64.const -1))
      (drop (call $poll (i32.const 64) (i32.const 128) (i32.const 1) (i32.const 8)))))
    (if (call $asks (i32.const 61)) (then
      (drop (call $print (i32.const 65537) (i32.sub (i32.load (i32.const 12)) (i32.const 1))))
      (return)))
    (drop (call $print (i32.const 256) (i32.const 26)))
    (if (call $asks (i32.const 43)) (then
      (loop $more (br_if $more (i32.eqz (call $print (i32.const 0) (i32.const 65536)))))))
    (drop (call $sizes (i32.const 16) (i32.const 20)))
    (drop (call $variables (i32.const 1024) (i32.const 8192)))
    (drop (call $print (i32.const 8192) (i32.load (i32.const 20))))
    (drop (call $print (i32.const 65536) (i32.load (i32.const 12))))))
