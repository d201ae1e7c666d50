import java.io.PrintStream;
import java.time.LocalTime;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.apache.curator.test.ZooKeeperServerEmbeddedAdapter;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.discovery.ClassNameFilter;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

/**
 * `CuratorSuite FILE` lists all tests in the file, as CLASS#METHOD.
 * `CuratorSuite FILE TEST...` runs tests, and writes a line for each: the test, its outcome and its error, with tabs between them.
 */
public class CuratorSuite implements TestExecutionListener {
    private static final int TEST_SECONDS_MAX = 300;
    private static PrintStream results;

    private CompletableFuture<Void> watchdog;
    private int startsBefore;

    public static void main(String[] words) throws Exception {
        results = new PrintStream(words[0]);
        var request = LauncherDiscoveryRequestBuilder.request();
        if (words.length == 1) {
            request.selectors(DiscoverySelectors.selectPackage("org.apache.curator.framework"));
            request.filters(ClassNameFilter.includeClassNamePatterns(".*Test.*"));
            var plan = LauncherFactory.create().discover(request.build());
            for (var root : plan.getRoots()) {
                plan.getDescendants(root).stream().filter(TestIdentifier::isTest).forEach(test -> results.println(name(test)));
            }
        } else {
            for (int at = 1; at < words.length; at++) {
                request.selectors(DiscoverySelectors.selectMethod(words[at]));
            }
            LauncherFactory.create().execute(request.build(), new CuratorSuite());
        }
        Runtime.getRuntime().halt(0); // some tests leave threads behind
    }

    private static String name(TestIdentifier test) {
        var source = (MethodSource) test.getSource().get();
        return source.getClassName() + "#" + source.getMethodName();
    }

    private static void record(TestIdentifier test, String outcome, String error) {
        System.err.println(LocalTime.now() + " === " + outcome + " " + name(test));
        results.println(name(test) + "\t" + outcome + "\t" + error.replaceAll("\\s+", " "));
    }

    @Override
    public void executionSkipped(TestIdentifier test, String reason) {
        if (test.isTest()) {
            record(test, "skipped", reason);
        }
    }

    @Override
    public void executionStarted(TestIdentifier test) {
        if (test.isTest()) {
            System.err.println(LocalTime.now() + " === started " + name(test));
            startsBefore = ZooKeeperServerEmbeddedAdapter.STARTS.get();
            watchdog = CompletableFuture.runAsync(() -> {
                record(test, "failed", "it hangs");
                Runtime.getRuntime().halt(1);
            }, CompletableFuture.delayedExecutor(TEST_SECONDS_MAX, TimeUnit.SECONDS));
        }
    }

    @Override
    public void executionFinished(TestIdentifier test, TestExecutionResult result) {
        result.getThrowable().ifPresent(Throwable::printStackTrace);
        if (test.isTest()) {
            watchdog.cancel(false);
            String outcome = switch (result.getStatus()) {
                case SUCCESSFUL -> ZooKeeperServerEmbeddedAdapter.STARTS.get() > startsBefore ? "passed" : "passed without a server";
                case ABORTED -> "skipped";
                case FAILED -> "failed";
            };
            record(test, outcome, result.getThrowable().map(String::valueOf).orElse(""));
        }
    }
}
