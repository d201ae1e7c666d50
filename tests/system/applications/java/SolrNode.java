import java.util.EnumSet;
import javax.servlet.DispatcherType;
import org.apache.solr.servlet.CoreContainerProvider;
import org.apache.solr.servlet.SolrDispatchFilter;
import org.eclipse.jetty.http2.server.HTTP2CServerConnectionFactory;
import org.eclipse.jetty.server.HttpConfiguration;
import org.eclipse.jetty.server.HttpConnectionFactory;
import org.eclipse.jetty.server.Server;
import org.eclipse.jetty.server.ServerConnector;
import org.eclipse.jetty.servlet.ServletContextHandler;

/** Runs Solr in Jetty. Solr has no main class, and its jars lack the files that configure Jetty. */
public class SolrNode {
    public static void main(String[] words) throws Exception {
        Server server = new Server();
        var http = new HttpConfiguration();
        // The nodes speak HTTP/2 with each other.
        var connector = new ServerConnector(server, new HttpConnectionFactory(http), new HTTP2CServerConnectionFactory(http));
        connector.setPort(Integer.parseInt(words[0]));
        connector.setIdleTimeout(120_000); // on a busy machine, a new core takes longer than Jetty's 30 s
        server.addConnector(connector);
        var context = new ServletContextHandler(server, "/solr");
        context.addEventListener(new CoreContainerProvider());
        context.addFilter(SolrDispatchFilter.class, "/*", EnumSet.of(DispatcherType.REQUEST));
        server.start();
    }
}
