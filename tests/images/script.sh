#!/bin/sh -e
# Runs a program of the simulated guest under BusyBox. crates/sim/src/guest/script.rs describes the language.

# nc does not say who its client is, so this takes the port's first open connection.
WHOAMI='while read -r line; do
    [ ${#line} -gt 1 ] && continue
    page=client=$(netstat -tn | sed -nE "s/.*:$1 +(::ffff:)?([0-9.]+):[0-9]+ +(ESTABLISHED|CLOSE_WAIT).*/\2/p" | head -n 1)
    printf "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: %d\r\n\r\n%s\n" $((${#page} + 1)) "$page"
done'

wait_for_listener() {
    until netstat -ltn | grep -q ":$1 "; do sleep 0.1; done
}

run_command() {
    case $1 in
    print) echo "$2" ;;
    sleep)
        # Only a wait lets the shell handle a signal at once.
        sleep "$2" &
        wait $!
        ;;
    use) dd if=/dev/zero of=/dev/shm/ballast bs=1M count="$2" 2>/dev/null ;;
    listen)
        nc -ll -p "$2" -e sh -c "while read -r line; do echo $3; done" &
        wait_for_listener "$2"
        ;;
    whoami)
        nc -ll -p "$2" -e sh -c "$WHOAMI" sh "$2" &
        wait_for_listener "$2"
        ;;
    need) echo | nc "$2" "$3" 2>/dev/null | grep . ;;
    # BusyBox has no client for Unix sockets, so these two need the image stand-in.
    docker)
        line="$2 $3"
        shift 3
        stand-in --request /var/run/docker.sock "$line" "$*"
        ;;
    follow) stand-in --follow /var/run/docker.sock "$2" "GET $3" ;;
    open)
        touch "$2"
        files="$files $2"
        echo "$(wc -l <"$2") records"
        ;;
    append) for file in $files; do echo record >>"$file"; done ;;
    sync) sync $files ;;
    exit) exit "$2" ;;
    *)
        echo "invalid command $1" >&2
        exit 127
        ;;
    esac
}

run_commands() {
    IFS=';'
    set -- $1
    unset IFS
    for command; do run_command $command; done
}

script=$1
main=${script%%; trap;*}
if [ "$main" != "$script" ]; then
    trap 'run_commands "${script#*; trap;}"; exit 0' TERM
fi

once=${main%%; repeat;*}
run_commands "$once"
while [ "$once" != "$main" ]; do run_commands "${main#*; repeat;}"; done
