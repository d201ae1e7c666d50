/* The load of ../tls (see there) by Apache's C client: load HOST:PORT CA,CERTIFICATE,KEY,PASSWORD */
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <zookeeper.h>

#define ROUNDS 20
#define BIG_LEN 400000

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t changed = PTHREAD_COND_INITIALIZER;
static int connected, answers, events, next_turn;
static char big[BIG_LEN];

static void fail(const char *what, int rc) {
    fprintf(stderr, "%s: %s\n", what, zerror(rc));
    exit(1);
}

static void count(int *number) {
    pthread_mutex_lock(&lock);
    ++*number;
    pthread_cond_broadcast(&changed);
    pthread_mutex_unlock(&lock);
}

static void await(int *number, int wanted) {
    pthread_mutex_lock(&lock);
    while (*number < wanted) pthread_cond_wait(&changed, &lock);
    pthread_mutex_unlock(&lock);
}

static void watcher(zhandle_t *zh, int type, int state, const char *path, void *context) {
    (void)zh, (void)path, (void)context;
    if (type == ZOO_CHANGED_EVENT) count(&events);
    if (type == ZOO_SESSION_EVENT && state == ZOO_CONNECTED_STATE) count(&connected);
    if (type == ZOO_SESSION_EVENT && state != ZOO_CONNECTED_STATE && connected) fail("the connection was lost", ZCONNECTIONLOSS);
}

static void in_turn(const void *turn) {
    if ((long)turn != next_turn++) fail("an answer out of its turn", ZSYSTEMERROR);
    count(&answers);
}

static void got(int rc, const char *value, int len, const struct Stat *stat, const void *turn) {
    (void)stat;
    if (rc || len != BIG_LEN || memcmp(value, big, BIG_LEN)) fail("get", rc);
    in_turn(turn);
}

static void was_set(int rc, const struct Stat *stat, const void *turn) {
    (void)stat;
    if (rc) fail("set", rc);
    in_turn(turn);
}

int main(int count_of_words, char **words) {
    if (count_of_words != 3) return 2;
    zoo_set_debug_level(ZOO_LOG_LEVEL_ERROR);
    for (int at = 0; at < BIG_LEN; at++) big[at] = (char)(at % 251);
    zhandle_t *zh = zookeeper_init_ssl(words[1], words[2], watcher, 60000, 0, 0, 0);
    if (!zh) fail("init", ZSYSTEMERROR);
    await(&connected, 1);
    int rc = zoo_create(zh, "/c", big, BIG_LEN, &ZOO_OPEN_ACL_UNSAFE, 0, 0, 0);
    if (!rc) rc = zoo_create(zh, "/c/watched", "", 0, &ZOO_OPEN_ACL_UNSAFE, 0, 0, 0);
    if (rc) fail("create", rc);
    long turn = 0;
    for (int round = 1; round <= ROUNDS; round++) {
        struct Stat stat;
        if ((rc = zoo_exists(zh, "/c/watched", 1, &stat))) fail("exists", rc);
        for (int of = 0; of < 3; of++) zoo_aget(zh, "/c", 0, got, (void *)turn++);
        zoo_aset(zh, "/c/watched", "x", 1, -1, was_set, (void *)turn++);
        zoo_aget(zh, "/c", 0, got, (void *)turn++);
        await(&events, round);
    }
    await(&answers, (int)turn);
    zookeeper_close(zh);
    printf("%d answers, %d events\n", answers, events);
    return 0;
}
