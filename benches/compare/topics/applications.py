"""What Kafka and Pulsar gain, beside the newest Apache. Each round starts three members and the application afresh."""

import time

from benches.compare.lib.measurement import row
from benches.compare.lib.sides import HEAP, QUIET
from tests.system.applications.driver.trial import deploy, kind_of
from tests.system.applications.test_kafka import Kafka
from tests.system.applications.test_pulsar import Pulsar

ROUNDS = 3
MEMBERS = {"the members' CPU time": "s", "the members' memory": "bytes"}


def compare(run, new_application, measure, units):
    """`measure(application)` returns the figures of `units`. Those of the members cover the whole round."""

    def one_round(run, letter):
        application = deploy(run, new_application, run.folder(), kind_of(letter), plain_jvm_flags=[*HEAP, *QUIET])
        figures, members = measure(application), application.site.ensemble.members.values()
        return [*figures, sum(member.cpu_seconds() for member in members), sum(member.memory() for member in members) * 2**20]

    for (name, unit), ours, apache in zip((units | MEMBERS).items(), *run.medians(one_round, "ZA", ROUNDS)):
        yield row(name, ours, unit, **{"at_least" if unit == "/s" else "at_most": apache})


def kafka(run):
    """From the election of Kafka's next controller until it has updated 3,000 partitions. The targets are Apache's."""

    class Large(Kafka):
        partitions = run.size(3000, 30)

    def fail_over(kafka):
        kafka.site.kill(kafka.controller())
        kafka.wait_in_sync(2)
        with kafka.site.client() as client:
            states = [client.exists(f"/kafka/brokers/topics/numbers/partitions/{each}/state") for each in range(kafka.partitions)]
            return [(max(stat["mtime"] for stat in states) - client.exists("/kafka/controller")["ctime"]) / 1000]

    return compare(run, Large, fail_over, {"controller failover": "s"})


def pulsar(run):
    """Pulsar creates 500 topics, and BookKeeper 10,000 ledgers, each after as many for a warm-up. The targets are Apache's."""

    def rate(create, count):
        create("warm", count)
        begin = time.monotonic()
        create("measured", count)
        return count / (time.monotonic() - begin)

    def create(pulsar):
        ledgers = rate(lambda _, count: pulsar.work.createLedgers(count), run.size(10_000, 10))
        return [ledgers, rate(pulsar.work.createTopics, run.size(500, 10))]

    return compare(run, Pulsar, create, {"new ledgers": "/s", "new topics": "/s"})


MEASUREMENTS = [kafka, pulsar]
