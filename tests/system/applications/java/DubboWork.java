import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.List;
import org.apache.dubbo.config.ProtocolConfig;
import org.apache.dubbo.config.ReferenceConfig;
import org.apache.dubbo.config.RegistryConfig;
import org.apache.dubbo.config.ServiceConfig;
import org.apache.dubbo.config.bootstrap.DubboBootstrap;
import org.apache.dubbo.rpc.cluster.ClusterInvoker;

/** An object of this class is a consumer. `DubboWork REGISTRY PORT` runs a provider. */
public class DubboWork {
    public interface Numbers {
        /** Returns the provider's port. */
        int store(String number) throws IOException;
    }

    private final ReferenceConfig<Numbers> reference = new ReferenceConfig<>();

    public static void main(String[] words) {
        int port = Integer.parseInt(words[1]);
        ServiceConfig<Numbers> service = new ServiceConfig<>();
        service.setInterface(Numbers.class);
        service.setRef(new Provider(port));
        bootstrap("provider", words[0]).protocol(new ProtocolConfig("dubbo", port)).service(service).start().await();
    }

    public record Provider(int port) implements Numbers {
        public int store(String number) throws IOException {
            Files.writeString(Path.of("numbers"), number + "\n", StandardOpenOption.CREATE, StandardOpenOption.APPEND);
            return port;
        }
    }

    private static DubboBootstrap bootstrap(String name, String registry) {
        return DubboBootstrap.getInstance().application(name).registry(new RegistryConfig(registry));
    }

    public DubboWork(String registry) {
        reference.setInterface(Numbers.class);
        reference.setCheck(false); // it may start before the providers
        bootstrap("consumer", registry).reference(reference).start();
    }

    public int write(String number) throws IOException {
        return reference.get().store(number);
    }

    /** The ports that the registry has announced to this consumer, whether they answer or not. */
    public List<Integer> providers() {
        var directory = ((ClusterInvoker<?>) reference.getInvoker()).getDirectory();
        return directory.getAllInvokers().stream().map(each -> each.getUrl().getPort()).sorted().toList();
    }
}
