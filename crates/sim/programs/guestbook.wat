;; A CGI handler that counts its visits in the store. Run it with --handler cgi --key-prefix guestbook: --secret motto
;; Its page is "visits N" and then the secret. It logs the first line, and fails if the store does not count.
(module
  (import "wasi_snapshot_preview1" "environ_get" (func $environment (param i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "sock_getaddrinfo" (func $resolve (param i32 i32 i32 i32 i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "sock_open" (func $socket (param i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "sock_connect" (func $connect (param i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "path_open" (func $open (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_read" (func $fd_read (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $fd_write (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
  (memory (export "memory") 1)
  (data (i32.const 48) "\40")                   ;; the list of addresses is at 64,
  (data (i32.const 76) "\60")                   ;; its first address at 96,
  (data (i32.const 104) "\80")                  ;; and that one's port and bytes at 128
  (data (i32.const 160) "\82\00\00\00\04")      ;; those bytes
  (data (i32.const 200) "store")
  (data (i32.const 210) "AUTH ")
  (data (i32.const 220) "REDIS_USERNAME=")
  (data (i32.const 240) "REDIS_PASSWORD=")
  (data (i32.const 260) "\r\nINCR guestbook:visits\r\n")
  (data (i32.const 300) "run/secrets/motto")
  (data (i32.const 320) "Content-Type: text/plain\n\n")
  (data (i32.const 1017) "visits ")             ;; the count follows at 1024
  (func $check (param $errno i32)
    (if (local.get $errno) (then (call $exit (local.get $errno)))))
  ;; Writes a string that ends with a zero.
  (func $print (param $fd i32) (param $at i32)
    (local $end i32)
    (local.set $end (local.get $at))
    (loop $next
      (local.set $end (i32.add (local.get $end) (i32.const 1)))
      (br_if $next (i32.load8_u (local.get $end))))
    (i32.store (i32.const 0) (local.get $at))
    (i32.store (i32.const 4) (i32.sub (local.get $end) (local.get $at)))
    (call $check (call $fd_write (local.get $fd) (i32.const 0) (i32.const 1) (i32.const 8))))
  (func $read (param $fd i32) (param $at i32) (param $length i32)
    (i32.store (i32.const 0) (local.get $at))
    (i32.store (i32.const 4) (local.get $length))
    (call $check (call $fd_read (local.get $fd) (i32.const 0) (i32.const 1) (i32.const 8)))
    (call $check (i32.eqz (i32.load (i32.const 8)))))
  ;; Reads a reply of the given type, and leaves the rest of its line at 1024.
  (func $reply (param $fd i32) (param $type i32)
    (local $length i32)
    (call $read (local.get $fd) (i32.const 12) (i32.const 1))
    (loop $next
      (call $read (local.get $fd) (i32.add (i32.const 1024) (local.get $length)) (i32.const 1))
      (local.set $length (i32.add (local.get $length) (i32.const 1)))
      (br_if $next (i32.ne (i32.load8_u offset=1023 (local.get $length)) (i32.const 10))))
    (i32.store16 offset=1022 (local.get $length) (i32.const 10))
    (if (i32.ne (i32.load8_u (i32.const 12)) (local.get $type))
      (then (call $print (i32.const 2) (i32.const 1024)) (call $exit (i32.const 1)))))
  ;; Finds the value of one of the two variables, which differ from all others in their first 8 bytes.
  (func $variable (param $name i32) (result i32)
    (local $offset i32) (local $at i32)
    (loop $next
      (local.set $at (i32.load offset=2048 (local.get $offset)))
      (call $check (i32.eqz (local.get $at)))
      (local.set $offset (i32.add (local.get $offset) (i32.const 4)))
      (br_if $next (i64.ne (i64.load (local.get $at)) (i64.load (local.get $name)))))
    (i32.add (local.get $at) (i32.const 15)))
  (func (export "_start")
    (local $store i32)
    (call $check (call $environment (i32.const 2048) (i32.const 16384)))
    (call $check (call $open (i32.const 3) (i32.const 0) (i32.const 300) (i32.const 17) (i32.const 0)
      (i64.const 2) (i64.const 0) (i32.const 0) (i32.const 16)))
    (call $read (i32.load (i32.const 16)) (i32.const 4096) (i32.const 4096))
    (call $check (call $resolve (i32.const 200) (i32.const 5) (i32.const 0) (i32.const 0) (i32.const 0)
      (i32.const 48) (i32.const 1) (i32.const 20)))
    (call $check (call $socket (i32.const 1) (i32.const 2) (i32.const 16)))
    (local.set $store (i32.load (i32.const 16)))
    (call $check (call $connect (local.get $store) (i32.const 160) (i32.const 6379)))
    (call $print (local.get $store) (i32.const 210))
    (call $print (local.get $store) (call $variable (i32.const 220)))
    (call $print (local.get $store) (i32.const 214))
    (call $print (local.get $store) (call $variable (i32.const 240)))
    (call $print (local.get $store) (i32.const 260))
    (call $reply (local.get $store) (i32.const 43)) ;; +OK
    (call $reply (local.get $store) (i32.const 58)) ;; :N
    (call $print (i32.const 2) (i32.const 1017))
    (call $print (i32.const 1) (i32.const 320))
    (call $print (i32.const 1) (i32.const 1017))
    (call $print (i32.const 1) (i32.const 4096))))
