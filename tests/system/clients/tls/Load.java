import java.util.Arrays;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.zookeeper.AsyncCallback.DataCallback;
import org.apache.zookeeper.AsyncCallback.StatCallback;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.Watcher.Event.EventType;
import org.apache.zookeeper.ZooDefs.Ids;
import org.apache.zookeeper.ZooKeeper;

/** The load of ../tls (see there) by Apache's Java client with Netty: Load HOST:PORT. */
public class Load {
    static final int ROUNDS = 20;
    static final int BIG_LEN = 300_000;

    static void fail(String what) {
        System.err.println(what);
        Runtime.getRuntime().halt(1);
    }

    public static void main(String[] words) throws Exception {
        byte[] big = new byte[BIG_LEN];
        for (int at = 0; at < BIG_LEN; at++) {
            big[at] = (byte) (at % 251);
        }
        CountDownLatch connected = new CountDownLatch(1);
        Semaphore events = new Semaphore(0);
        Semaphore answers = new Semaphore(0);
        AtomicInteger nextTurn = new AtomicInteger();
        ZooKeeper client = new ZooKeeper(words[0], 60_000, event -> {
            if (event.getType() == EventType.NodeDataChanged) {
                events.release();
            } else if (event.getType() == EventType.None && connected.getCount() == 0) {
                fail("the connection was lost: " + event);
            } else {
                connected.countDown();
            }
        });
        connected.await();
        client.create("/java", big, Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT);
        client.create("/java/watched", new byte[0], Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT);
        DataCallback got = (rc, path, turn, data, stat) -> {
            if (rc != 0 || !Arrays.equals(data, big) || (int) turn != nextTurn.getAndIncrement()) {
                fail("get: " + rc + ", turn " + turn);
            }
            answers.release();
        };
        StatCallback wasSet = (rc, path, turn, stat) -> {
            if (rc != 0 || (int) turn != nextTurn.getAndIncrement()) {
                fail("set: " + rc + ", turn " + turn);
            }
            answers.release();
        };
        int turn = 0;
        for (int round = 0; round < ROUNDS; round++) {
            client.exists("/java/watched", true);
            client.getData("/java", false, got, turn++);
            client.setData("/java/watched", new byte[] {1}, -1, wasSet, turn++);
            client.getData("/java", false, got, turn++);
            events.acquire();
        }
        answers.acquire(turn);
        System.out.println(turn + " answers, " + ROUNDS + " events");
        // Closing the session is not part of the load, and it is slow in this client.
        Runtime.getRuntime().halt(0);
    }
}
