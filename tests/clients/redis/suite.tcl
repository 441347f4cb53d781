#!/usr/bin/env tclsh
# Runs Redis 7.0's own tests against a server, and deletes all its keys:
#
#     suite.tcl CHECKOUT HOST PORT [--only NAME|/REGEX]... [--timeout SECONDS] [--percent MIN] [--verbose] [FILE...]
#
# This is `runtest --host --durable --ignore-encoding --ignore-digest`, except that every reply has a deadline, a failed
# test leaves fresh connections behind, and tests that were excluded or never reached are counted.

set default_files {
    type/hash type/incr type/list type/list-2 type/list-3 type/set type/stream type/stream-cgroups type/string type/zset
    bitops bitfield hyperloglog geo sort keyspace scan dump expire multi pubsub pubsubshard scripting
}
set excluded_tags {
    needs:debug "uses DEBUG"
    needs:pfdebug "uses PFDEBUG or PFSELFTEST"
    needs:repl "uses Redis's replication"
    external:skip "is tagged external:skip (mostly replicas, AOF and MIGRATE)"
    large-memory "needs gigabytes; runtest skips it too"
}
# For tests that inspect internals but have no tag.
set excluded_code {
    {object refcount} "checks reference counts"
    {rdb_changes_since_last_save|migrate_cached_sockets} "checks internal counters"
    {getrange hll 15} "checks the cache of a HyperLogLog"
}
# These settings only tune Redis's encodings and files. They are kept here if the server lacks them.
set local_settings {-(ziplist|listpack|intset)-|^(list-compress-depth|hll-sparse-max-bytes|sanitize-dump-payload|save)$}
set reply_seconds 20
set file_seconds 3600
set percent_min 100

# Replaces a procedure of the suite. The original remains as NAME_original.
proc wrap {name parameters body} {
    rename $name ${name}_original
    proc $name $parameters $body
}

proc exclusion {tags code} {
    dict for {tag reason} $::excluded_tags {
        if {$tag in $tags} {return $reason}
    }
    dict for {pattern reason} $::excluded_code {
        if {[regexp $pattern $code]} {return $reason}
    }
}

# Makes a test file report its tests without running them.
proc prepare_listing {} {
    foreach name {r s srv after exec puts unknown wait_for_condition assert assert_equal assert_match reconnect
        redis redis_client redis_deferring_client attach_to_replication_stream} {
        proc $name args {return 0}
    }
    proc tags_acceptable args {return 1}
    proc run_external_server_test {code overrides} {uplevel 2 $code}
    proc test {name code {pattern {}} {tags {}}} {
        if {$::only_tests eq {} || [search_pattern_list $name $::only_tests]} {
            on_listed $name [exclusion [concat $::tags $tags] $code]
        }
    }
}

# Gives every read a deadline, and keeps the local settings.
proc prepare_client {} {
    wrap ::redis::redis_safe_read {fd length} {
        if {[chan pending input $fd] == 0} {
            set timer [after [expr {$::reply_seconds * 1000}] {set ::is_readable 0}]
            fileevent $fd readable {set ::is_readable 1}
            vwait ::is_readable
            fileevent $fd readable {}
            after cancel $timer
            if {!$::is_readable} {error "no reply in $::reply_seconds s"}
        }
        redis_safe_read_original $fd $length
    }
    wrap ::redis::__dispatch__ {id method args} {
        lassign $args verb name value
        # The set-up of the large-memory tests never restores this limit.
        if {$::cur_test eq "" && $name eq "proto-max-bulk-len"} return
        if {$method eq "config" && [regexp -- $::local_settings $name]} {
            if {![catch {__dispatch___original $id $method {*}$args} reply] && $reply ne ""} {return $reply}
            if {$verb eq "set"} {set ::settings($name) $value; return OK}
            return [list $name [expr {[info exists ::settings($name)] ? $::settings($name) : 64}]]
        }
        try {
            __dispatch___original $id $method {*}$args
        } on error message {
            if {$::cur_test ne ""} {error $message}
            puts "  between tests: [string range "$method $args" 0 60]: $message"
        }
    }
}

# Closes the connections that a failed test opened, and undoes what it may have left on the server.
proc recover {last_id} {
    foreach id [array names ::redis::fd] {
        if {$id > $last_id} {catch {::redis::redisHandle$id close}}
    }
    if {$::servers eq {}} return
    catch {r close}
    lset ::servers end [dict replace [lindex $::servers end] client [redis $::host $::port]]
    foreach command {{script kill} {function kill} {select 9} {config set maxmemory 0 lua-time-limit 5000}} {
        catch {::redis::__dispatch___original $::redis::id {*}$command}
    }
}

# The tests assume that they share the server's clock. Without NTP, a guest's is up to a second behind, and drifts.
proc measure_skew {} {
    set client [redis $::host $::port]
    lassign [$client time] seconds micros
    $client close
    set ::skew_us [expr {$seconds * 1000000 + $micros - [clock_original microseconds]}]
}

proc prepare_running {} {
    prepare_client
    wrap clock args {
        set units {seconds 1000000 milliseconds 1000}
        if {![dict exists $units $args]} {return [clock_original {*}$args]}
        expr {([clock_original microseconds] + $::skew_us) / [dict get $units $args]}
    }
    measure_skew
    set ::denytags [dict keys $::excluded_tags]
    # Like encodings, reference counts are checked in passing by tests of other things.
    proc assert_refcount args {}
    proc send_data_packet {fd status data args} {
        if {$status in {ok err}} {on_result $status [string map [list " in $::curfile" ""] $::cur_test] $data}
    }
    wrap test {name code {pattern undefined} {tags {}}} {
        if {[exclusion $tags $code] ne ""} return
        if {[string match "*clock *" $code]} measure_skew
        lassign [list $::num_failed $::redis::id] failed last_id
        uplevel 1 [list test_original $name $code $pattern $tags]
        if {$::num_failed > $failed} {recover $last_id}
    }
}

# Evaluates a test file in an interpreter of its own.
proc evaluate {file prepare} {
    set child [interp create]
    $child eval $::helpers
    foreach name {host port only_tests excluded_tags excluded_code local_settings reply_seconds} {
        $child eval [list set $name [set ::$name]]
    }
    foreach name {wrap exclusion recover measure_skew prepare_client prepare_listing prepare_running} {
        $child eval [list proc $name [info args $name] [info body $name]]
    }
    foreach name {on_listed on_result} {$child alias $name $name}
    $child eval {
        lassign {1 1 1 1} external durable ignoreencoding ignoredigest test_server_fd
        proc send_data_packet args {}
        proc run_solo {name code} {uplevel 1 $code}
        # These tests are tagged external:skip, but most need only one ordinary server.
        wrap start_server {options code} {
            if {[string match *pubsubshard* $options] && ![string match *replicaof* [string tolower $code]]} {set options {}}
            uplevel 1 [list start_server_original $options $code]
        }
    }
    $child limit time -seconds [expr {[clock seconds] + $::file_seconds}]
    try {$child eval "$prepare; execute_test_file $file"} finally {interp delete $child}
}

proc on_listed {name reason} {
    if {$reason eq ""} {return [lappend ::unreached $name]}
    count excluded
    dict incr ::reasons $reason
    if {$::is_verbose} {puts "  excluded: $name: $reason"}
}

proc on_result {status name details} {
    set index [lsearch -exact $::unreached $name]
    set ::unreached [lreplace $::unreached $index $index]
    if {$status eq "ok"} {return [count passed]}
    count failed
    # After the name comes a failed assertion, or else a truncated error and its stack trace.
    set has_trace [regsub {\n +(while executing|invoked from).*} $details "" details]
    set message [join [lrange [split $details \n] [expr {$has_trace ? "end" : 1}] end]]
    puts "  FAILED: $name\n      [regsub -all {[^ -~]} [string range $message 0 399] ?]"
}

proc count {outcome} {
    dict incr ::counts $outcome
    dict incr ::totals $outcome
}

proc summarize {title counts} {
    dict with counts {}
    set percent [expr {100.0 * $passed / max(1, $passed + $failed)}]
    puts [format "%-26s %4d passed %4d failed %4d excluded %6.1f %%" $title $passed $failed $excluded $percent]
    return $percent
}

set argv [lassign $argv checkout host port]
lassign 0 is_verbose files only_tests reasons
while {$argv ne {}} {
    set argv [lassign $argv argument]
    switch -- $argument {
        --only {set argv [lassign $argv name]; lappend only_tests $name}
        --timeout {set argv [lassign $argv reply_seconds]}
        --percent {set argv [lassign $argv percent_min]}
        --verbose {set is_verbose 1}
        default {lappend files [file rootname $argument]}
    }
}
if {$files eq {}} {set files [lmap name $default_files {string cat unit/ $name}]}

cd $checkout
# The definitions of the suite's runner, without its main program.
set helpers [read [open tests/test_helper.tcl]]
set helpers [string range $helpers 0 [string first "\n# parse arguments" $helpers]]

set totals {passed 0 failed 0 excluded 0}
foreach file $files {
    lassign {{passed 0 failed 0 excluded 0}} counts unreached
    evaluate $file prepare_listing
    if {[catch {evaluate $file prepare_running} message]} {puts "  aborted: $message"}
    foreach name $unreached {on_result err $name "\nnot reached"}
    summarize $file $counts
}
dict for {reason count} $reasons {puts [format "%4d excluded: %s" $count $reason]}
exit [expr {[summarize total $totals] < $percent_min}]
