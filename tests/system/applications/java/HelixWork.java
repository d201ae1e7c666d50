import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.IntStream;
import org.apache.helix.AccessOption;
import org.apache.helix.HelixAdmin;
import org.apache.helix.HelixManager;
import org.apache.helix.HelixManagerFactory;
import org.apache.helix.InstanceType;
import org.apache.helix.NotificationContext;
import org.apache.helix.manager.zk.ZKHelixAdmin;
import org.apache.helix.model.InstanceConfig;
import org.apache.helix.model.LeaderStandbySMD;
import org.apache.helix.model.Message;
import org.apache.helix.participant.statemachine.StateModel;
import org.apache.helix.participant.statemachine.StateModelFactory;
import org.apache.helix.participant.statemachine.StateModelInfo;
import org.apache.helix.participant.statemachine.Transition;
import org.apache.helix.spectator.RoutingTableProvider;
import org.apache.helix.zookeeper.datamodel.ZNRecord;

/** Creates a cluster, and runs its participants and a router. Each of them has its own session. */
public class HelixWork {
    private static final String NAME = "numbers"; // of the cluster, and of its only resource
    private static final int PARTITIONS = 60;
    private final Map<String, HelixManager> participants = new ConcurrentHashMap<>();
    private final String servers;
    private final HelixAdmin admin;
    private final HelixManager spectator;
    private final RoutingTableProvider router;

    @StateModelInfo(initialState = "OFFLINE", states = {"LEADER", "STANDBY"})
    public static class Replica extends StateModel {
        @Transition(from = "*", to = "*")
        public void change(Message message, NotificationContext context) {}
    }

    public HelixWork(String servers) throws Exception {
        this.servers = servers;
        admin = new ZKHelixAdmin(servers);
        admin.addCluster(NAME);
        admin.addStateModelDef(NAME, LeaderStandbySMD.name, LeaderStandbySMD.build());
        admin.addResource(NAME, NAME, PARTITIONS, LeaderStandbySMD.name, "FULL_AUTO");
        spectator = HelixManagerFactory.getZKHelixManager(NAME, "router", InstanceType.SPECTATOR, servers);
        spectator.connect();
        router = new RoutingTableProvider(spectator);
    }

    public void join(String name) throws Exception {
        admin.addInstance(NAME, new InstanceConfig(name));
        var manager = HelixManagerFactory.getZKHelixManager(NAME, name, InstanceType.PARTICIPANT, servers);
        manager.getStateMachineEngine().registerStateModelFactory(LeaderStandbySMD.name, new StateModelFactory<Replica>() {
            public Replica createNewStateModel(String resource, String partition) {
                return new Replica();
            }
        });
        manager.connect();
        participants.put(name, manager);
    }

    public void leave(String name) {
        participants.remove(name).disconnect();
    }

    public void drop(String name) {
        admin.dropInstance(NAME, new InstanceConfig(name));
    }

    public void replicate() {
        admin.rebalance(NAME, NAME, 2);
    }

    private List<String> holders(int partition, String state) {
        return router.getInstancesForResource(NAME, NAME + "_" + partition, state).stream().map(InstanceConfig::getInstanceName).toList();
    }

    /** For each partition, the participants that have this state, as the router sees it. */
    public List<List<String>> routes(String state) {
        return IntStream.range(0, PARTITIONS).mapToObj(partition -> holders(partition, state)).toList();
    }

    /** The partition's leader puts the number into the property store, which is in ZooKeeper. */
    public void write(String number) {
        var leader = participants.get(holders(Integer.parseInt(number) % PARTITIONS, "LEADER").get(0));
        if (!leader.getHelixPropertyStore().set("/numbers/" + number, new ZNRecord(number), AccessOption.PERSISTENT)) {
            throw new IllegalStateException("not stored");
        }
    }

    public List<String> read() {
        return spectator.getHelixPropertyStore().getChildNames("/numbers", AccessOption.PERSISTENT);
    }
}
