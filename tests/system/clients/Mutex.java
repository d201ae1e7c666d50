import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.RetryForever;

/** Takes Curator's lock again and again, and logs each entry and exit. The arguments: servers, path and log file. */
public class Mutex {
    public static void main(String[] arguments) throws Exception {
        CuratorFramework client = CuratorFrameworkFactory.newClient(arguments[0], new RetryForever(50));
        client.start();
        InterProcessMutex mutex = new InterProcessMutex(client, arguments[1]);
        while (true) {
            mutex.acquire();
            Files.writeString(Path.of(arguments[2]), "enter curator\n", StandardOpenOption.APPEND);
            Thread.sleep(30); // the work under the lock
            Files.writeString(Path.of(arguments[2]), "leave curator\n", StandardOpenOption.APPEND);
            mutex.release();
        }
    }
}
