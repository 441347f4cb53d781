#!/bin/sh
# Uses an application through its own client: client.sh DEBIAN ADDRESS ACTION [NUMBER] [PORT]
# DEBIAN has the packages that tests/images/applications.sh has extracted.
set -eu
debian=$1 address=$2 action=$3 number=${4:-} port=${5:-}

sql() {
    PGPASSWORD=sesame PGCONNECT_TIMEOUT=20 chroot "$debian" /usr/pgbin/psql -qAt -v ON_ERROR_STOP=1 \
        "host=$address user=postgres keepalives_idle=2 keepalives_interval=2 tcp_user_timeout=10000" "$@"
}

# Prints the TXT records of an answer, or fails if that lacks the text $1.
lookup() {
    required=$1
    shift
    answer=$(dig "@$address" "$@")
    case $answer in
    *"$required"*) echo "$answer" | sed -n 's/.*TXT.*"\(.*\)"/\1/p' ;;
    *) echo "$answer" && exit 1 ;;
    esac
}

case $action in
create-table) sql -c 'create table if not exists orders (n int)' ;;
add-row) sql -c "insert into orders values ($number)" -c 'select count(*) from orders' ;;
rows) sql -c 'select n from orders' ;;
# The database writes a file, the worker makes the report of it, and the database reads that.
queue-report) sql <<END
copy (select $number) to '/reports/$number.csv';
with job as (insert into pgagent.pga_job (jobjclid, jobname, jobnextrun) values (1, 'report', now()) returning jobid)
insert into pgagent.pga_jobstep (jstjobid, jstname, jstkind, jstcode)
select jobid, 'copy', 'b', 'cd /reports && cp $number.csv $number.txt && sync $number.txt . && echo $number' from job;
END
    ;;
finished-jobs) sql -c "select jsloutput from pgagent.pga_jobsteplog where jslstatus = 's'" ;;
reports) sql -c "select pg_read_file('/reports/' || name) from pg_ls_dir('/reports') name where name like '%.txt'" ;;
add-record) nsupdate -t 10 <<END
server $address
zone home.test
add $number.home.test 60 TXT $number
send
END
    ;;
record) lookup 'flags: qr aa' +notcp +ignore "$number.home.test" TXT ;;
records) lookup 'XFR size' home.test AXFR ;;
fetch) curl -fsS -m 20 --noproxy '' -x "$address:3128" "http://www.example.test:$port/$number" ;;
*) exit 2 ;;
esac
