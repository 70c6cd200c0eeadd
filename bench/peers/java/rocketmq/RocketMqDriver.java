import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.apache.rocketmq.client.consumer.AckCallback;
import org.apache.rocketmq.client.consumer.AckResult;
import org.apache.rocketmq.client.consumer.AckStatus;
import org.apache.rocketmq.client.consumer.PopCallback;
import org.apache.rocketmq.client.consumer.PopResult;
import org.apache.rocketmq.client.consumer.PopStatus;
import org.apache.rocketmq.client.impl.MQClientManager;
import org.apache.rocketmq.client.impl.factory.MQClientInstance;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.common.TopicConfig;
import org.apache.rocketmq.common.constant.ConsumeInitMode;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageConst;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.protocol.header.PopMessageRequestHeader;

/** A topic of one replica group, with POP consumers. Arguments: PORT NAME_SERVER CONTROLLER. */
public final class RocketMqDriver extends Driver {
    private static final String BROKER = "broker";
    /** A POP locks one of them during its sync. */
    private static final int MESSAGE_QUEUES = 8;
    private static final int MAX_POP_MESSAGES = 32;
    private static final int LEASE_MS = 40_000;
    private static final int TIMEOUT_MS = 10_000;

    private final DefaultMQProducer producer = new DefaultMQProducer("senders");
    private final MQClientInstance client;
    private final String controller;

    public static void main(String[] arguments) throws Exception {
        new RocketMqDriver(arguments[1], arguments[2]).listen(Integer.parseInt(arguments[0]));
    }

    private RocketMqDriver(String nameServer, String controller) throws Exception {
        this.controller = controller;
        producer.setNamesrvAddr(nameServer);
        // By default it learns of a new master only after up to 30 s.
        producer.setPollNameServerInterval(1_000);
        producer.setAutoBatch(true);
        producer.batchMaxDelayMs(2);
        producer.start();
        client = MQClientManager.getInstance().getOrCreateMQClientInstance(producer);
    }

    private String findMaster() throws Exception {
        var cluster = client.getMQClientAPIImpl().getBrokerClusterInfo(TIMEOUT_MS);
        return cluster.getBrokerAddrTable().get(BROKER).getBrokerAddrs().get(MixAll.MASTER_ID);
    }

    @Override
    void createQueue() throws Exception {
        var api = client.getMQClientAPIImpl();
        api.createTopic(findMaster(), producer.getCreateTopicKey(), new TopicConfig(QUEUE, MESSAGE_QUEUES, MESSAGE_QUEUES), TIMEOUT_MS);

        var replicas = api.getInSyncStateData(controller, List.of(BROKER)).getReplicasInfoTable().get(BROKER);
        if (replicas.getInSyncReplicas().size() < 3 || !client.updateTopicRouteInfoFromNameServer(QUEUE)) {
            throw new IllegalStateException("the brokers are not ready");
        }
    }

    @Override
    int leaderPort() throws Exception {
        return Integer.parseInt(findMaster().split(":")[1]);
    }

    @Override
    CompletableFuture<?> send(List<byte[]> bodies) throws Exception {
        var messages = bodies.stream().map(body -> new Message(QUEUE, body)).toList();
        var reply = new SendReply();
        if (messages.size() == 1) {
            producer.send(messages.get(0), reply);
        } else {
            producer.send(messages, reply);
        }

        return reply.thenAccept(result -> {
            if (result.getSendStatus() != SendStatus.SEND_OK) {
                throw new IllegalStateException("send: " + result.getSendStatus());
            }
        });
    }

    @Override
    Consumer newConsumer() {
        return new PopConsumer();
    }

    private final class PopConsumer implements Consumer {
        private String master;
        private List<MessageExt> received = List.of();

        @Override
        public List<byte[]> receive() throws Exception {
            var request = new PopMessageRequestHeader();
            request.setConsumerGroup(GROUP);
            request.setTopic(QUEUE);
            // Any of them.
            request.setQueueId(-1);
            request.setInitMode(ConsumeInitMode.MIN);
            request.setMaxMsgNums(MAX_POP_MESSAGES);
            request.setInvisibleTime(LEASE_MS);
            request.setPollTime(POLL_MS);
            request.setBornTime(System.currentTimeMillis());

            master = client.findBrokerAddressInPublish(BROKER);
            var reply = new PopReply();
            client.getMQClientAPIImpl().popMessageAsync(BROKER, master, request, TIMEOUT_MS, reply);

            var result = reply.get();
            received = result.getPopStatus() == PopStatus.FOUND ? result.getMsgFoundList() : List.of();
            return received.stream().map(MessageExt::getBody).toList();
        }

        @Override
        public void acknowledge() throws Exception {
            var receipts = received.stream().map(message -> message.getProperty(MessageConst.PROPERTY_POP_CK)).toList();
            var reply = new AckReply();
            client.getMQClientAPIImpl().batchAckMessageAsync(master, TIMEOUT_MS, reply, QUEUE, GROUP, receipts);

            if (reply.get().getStatus() != AckStatus.OK) {
                throw new IllegalStateException("ack: " + reply.get().getStatus());
            }
        }
    }

    /** The three kinds of callback have these methods in common. */
    private static class Reply<T> extends CompletableFuture<T> {
        public void onSuccess(T result) {
            complete(result);
        }

        public void onException(Throwable error) {
            completeExceptionally(error);
        }
    }

    private static final class SendReply extends Reply<SendResult> implements SendCallback {}

    private static final class PopReply extends Reply<PopResult> implements PopCallback {}

    private static final class AckReply extends Reply<AckResult> implements AckCallback {}
}
