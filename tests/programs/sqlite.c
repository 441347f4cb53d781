// Keeps a database in /data. Its first client gets the results of a check, and then the progress of each commit.
// With an argument, it prints these instead, and idles after one commit.

#include <fcntl.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "sqlite3.h"

static sqlite3 *db;
static int client;

static int report(void *unused, int count, char **values, char **names) {
    return dprintf(client, "%s\n", values[0]) < 0;
}

static void run(const char *sql) {
    if (sqlite3_exec(db, sql, report, 0, 0) != SQLITE_OK) {
        dprintf(client, "%s\n", sqlite3_errmsg(db));
        exit(1);
    }
}

int main(int argc, char **argv) {
    bool commits_once = argc > 1;
    struct sockaddr_storage peer;
    client = commits_once ? STDOUT_FILENO : accept(3, (struct sockaddr *)&peer, &(socklen_t){sizeof peer});
    // A journal gets its magic number only during a commit.
    char magic = 0;
    int journal = open("/data/db-journal", O_RDONLY);
    dprintf(client, read(journal, &magic, 1) == 1 && magic ? "hot journal\n" : "clean\n");
    close(journal);
    // WASI has no locks. SQLite's substitute is a directory, which a power cut would leave behind.
    sqlite3_open_v2("/data/db", &db, SQLITE_OPEN_READWRITE | SQLITE_OPEN_CREATE, "unix-none");
    // With FULL, the deletion of the journal, which is the commit, is not synced.
    run("PRAGMA synchronous = EXTRA; PRAGMA temp_store = MEMORY;"
        "CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, hits, data);"
        "PRAGMA integrity_check;"
        "SELECT count(*) = ifnull(max(id), 0) AND count(*) = total(hits) FROM t;"
        "SELECT count(*) FROM t");
    do {
        // Every row that is added is balanced by a hit on a row anywhere in the file.
        run("BEGIN;"
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100)"
            "INSERT INTO t(hits, data) SELECT 0, randomblob(200) || zeroblob(3800) FROM n");
        for (int i = 0; i < 10; i++) {
            run("UPDATE t SET hits = hits + 10 WHERE id = (SELECT 1 + abs(random()) % max(id) FROM t)");
        }
        run("SELECT 'committing'; COMMIT; SELECT max(id) FROM t");
    } while (!commits_once);
    for (;;) {
        sleep(3600);
    }
}
