"""What a data set contains. `fill` writes one part, and `use` continues its unfinished work.

`use` also runs on the parts of all earlier releases. A check of something that a later `fill` adds
must therefore depend on a field of the part.
"""

import time

from servers import Failure, expect, retry

DEFINITIONS = """
[queues.PART-plain]
tags = { team = "shop" }
tenant-max-in-flight = 5
max-rate = "100/s"
backoff = "1s..10m"
rewind = "1h"
trace = true
[queues."PART-jobs.fifo"]
[queues.PART-failing]
dead-letter-queue = "PART-dead"
dead-letter-after = 1
[queues.PART-dead]
[queues.PART-paused]
paused = true
[queues.PART-scheduled.schedules.leap-day]
cron = "30 6 29 2 *"
time-zone = "Europe/Berlin"
body = "report"
attributes = { kind = "report" }
[queues.PART-subscriber]
[topics.PART-events.subscriptions.queue]
queue = "PART-subscriber"
format = "sns-raw"
[topics.PART-events.subscriptions.filtered]
url = "http://127.0.0.1:3/never-called"
filter-policy = { type = ["order"] }
"""
# Bodies of up to 128 bytes are stored in another way than larger ones.
LARGE_BODY = " ".join(str(number) for number in range(500))
ATTRIBUTES = {
    "text": {"DataType": "String", "StringValue": "红包"},
    "number": {"DataType": "Number", "StringValue": "4.5"},
    "bytes": {"DataType": "Binary", "BinaryValue": "AP8="},
}
PASSWORD, PAY_PASSWORD = "correct horse", "135790"
DAY_S = 86_400


def attribute(name, value):
    return {"MessageAttributes": {name: {"DataType": "String", "StringValue": value}}}


class Part:
    """Queues, topics, users and merchants of one name. `known` has what their clients remember."""

    def __init__(self, servers, name, known):
        self.servers, self.name, self.known = servers, name, known
        # The first four digits of an id are its set.
        self.ann, self.bob, self.eve, self.merchant, self.chat, self.order, self.transfer = (
            f"{home:04x}{name.encode().hex():0>26}{number:02x}"
            for number, home in enumerate([0, 1, 0, 1, 0, 0, 0])
        )

    def tercet(self, command):
        return self.servers.run("tercet", *command.replace("PART", self.name).split())

    def sqs(self, action, queue, **fields):
        return self.servers.sqs(action, f"{self.name}-{queue}", fields)

    def send(self, queue, body, **fields):
        return self.sqs("SendMessage", queue, MessageBody=body, **fields)["MessageId"]

    def receive(self, queue, count, lease_s=43_200):
        """Receives `count` messages. With 0 it returns those that are visible now."""
        messages = []
        while True:
            fields = {"MessageAttributeNames": ["All"], "MessageSystemAttributeNames": ["All"]}
            fields |= {"MaxNumberOfMessages": min(count - len(messages), 10) or 10}
            fields |= {"WaitTimeSeconds": 20 if count else 0, "VisibilityTimeout": lease_s}
            received = self.sqs("ReceiveMessage", queue, **fields).get("Messages", [])
            messages += received
            if not received or len(messages) >= count:
                return messages

    def expect_bodies(self, queue, bodies):
        messages = self.receive(queue, len(bodies)) + self.receive(queue, 0)
        expect([message["Body"] for message in messages], bodies, f"{self.name}-{queue}")
        return messages

    def call_merchant(self, path, **fields):
        fields["merchant"] = self.merchant
        return self.servers.post(f"merchant/{path}", fields, self.known.get("merchant_key"))

    def pay(self, number, fen):
        order = self.call_merchant("orders", number=number, amount_fen=fen, subject="tea")
        fields = {"user": self.ann, "order": order["order"]["order"], "password": PAY_PASSWORD}
        retry(lambda: expect(self.servers.post("pay", fields), {"is_arrived": True}, "payment"))

    def expect_balances(self, ann, bob, eve):
        users = [self.ann, self.bob, self.eve]
        balance = lambda user: self.servers.get("balance", {"user": user})["balance_fen"]
        retry(lambda: expect(list(map(balance, users)), [ann, bob, eve], f"{self.name}: balances"))

    def fill(self):
        self.fill_queue()
        self.fill_app()

    def fill_queue(self):
        (self.servers.folder / "part.toml").write_text(DEFINITIONS.replace("PART", self.name))
        self.tercet("apply -f part.toml")
        self.tercet("quota set PART-* --queues 100 --stored-bytes 1GiB --sends-per-second 2000")
        key = self.tercet("key create --name PART --expires 90d --grant PART-*=send")
        self.known["key"] = [key["id"], key["secret"]]

        self.send("plain", "deleted")
        self.send("plain", "in flight")
        deleted, in_flight = self.receive("plain", 2)
        self.sqs("DeleteMessage", "plain", ReceiptHandle=deleted["ReceiptHandle"])
        self.known["receipt"] = in_flight["ReceiptHandle"]
        self.send("plain", LARGE_BODY, MessageAttributes=ATTRIBUTES, MessageGroupId="tenant")
        self.send("plain", "urgent", **attribute("tercet.priority", "9"))
        self.send("plain", "delayed", DelaySeconds=900)
        later = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(self.servers.now_s() + 300 * DAY_S))
        self.send("plain", "much later", **attribute("tercet.deliver-at", later))
        self.known["unique"] = self.send("paused", "once", **attribute("tercet.unique-key", "k"))
        for body in ["1", "2", "3"]:
            self.send("jobs.fifo", body, MessageGroupId="group", MessageDeduplicationId=body)
        self.known["fifo_receipt"] = self.receive("jobs.fifo", 1)[0]["ReceiptHandle"]
        self.send("failing", "poison")
        self.receive("failing", 1, lease_s=0)
        retry(lambda: self.receive("failing", 0) or self.expect_visible("dead", 1))
        self.tercet("topic publish PART-events before")
        retry(lambda: self.expect_visible("subscriber", 1))

    def expect_visible(self, queue, count):
        reply = self.sqs("GetQueueAttributes", queue, AttributeNames=["All"])
        expect(reply["Attributes"], {"ApproximateNumberOfMessages": str(count)}, queue)

    def fill_app(self):
        post, ann = self.servers.post, {"user": self.ann}
        for user, name, fen in [(self.ann, "Ann", 10_000), (self.bob, "Bob", 0), (self.eve, "Eve", 0)]:
            post("register", {"user": user, "name": name, "fund_fen": fen})
        login = {"username": f"user-{self.name}", "name": "Joe", "password": PASSWORD}
        session = post("sign-up", {**login, "recovery_code": "0123456789abcdef" * 2})
        self.known["session"] = [session["user"], session["token"]]
        invitation = post("chats", {**ann, "chat": self.chat, "name": "family"})["invitation"]
        for user in [self.bob, self.eve]:
            post("join", {"user": user, "chat": self.chat, "invitation": invitation})
        packet = {"order": self.order, "kind": "equal", "chat": self.chat, "greeting": "恭喜"}
        self.known["packet"] = post("send", {**ann, **packet, "total_fen": 900, "shares": 3})["packet"]
        post("open", {"user": self.bob, "packet": self.known["packet"]})
        post("pay-password", {**ann, "password": PAY_PASSWORD})
        post("withdraw", {**ann, "id": self.transfer, "amount_fen": 1_000, "password": PAY_PASSWORD})
        self.known["merchant_key"] = self.call_merchant("register", name="Tea house", renew_keys=True)["key"]
        self.pay("paid", 500)
        self.call_merchant("refund", number="paid", refund="part", amount_fen=100)
        self.call_merchant("orders", number="open", amount_fen=70, subject="tea")
        self.expect_balances(7_700, 300, 0)
        # Bob's lists are in another set, and follow a moment after his wallet.
        shares = {"received": [{"claim": {"credit": "arrived"}}]}
        retry(lambda: expect(self.servers.get("received", {"user": self.bob}), shares, "Bob's shares"))

    def reads(self):
        """Calls that change nothing, each as a method of `Servers` and its arguments."""
        queues = ["plain", "jobs.fifo", "failing", "dead", "paused", "subscriber"]
        for queue in (f"{self.name}-{queue}" for queue in queues):
            yield "sqs", "GetQueueAttributes", queue, {"AttributeNames": ["All"]}
            yield "sqs", "ListQueueTags", queue
        for user in [self.ann, self.bob]:
            for path in ["balance", "statement", "chats", "sent", "received"]:
                yield "get", path, {"user": user}
        yield "get", "packet", {"user": self.bob, "packet": self.known["packet"]}
        yield "get", "members", {"user": self.ann, "chat": self.chat}
        yield "get", "merchant/orders", {"merchant": self.merchant}, self.known["merchant_key"]

    def use(self):
        self.use_queue()
        self.use_app()

    def use_queue(self):
        queue, key = f"{self.name}-plain", self.known["key"]
        self.servers.sqs("SendMessage", queue, {"MessageBody": "by key", "MessageGroupId": "tenant"}, key)
        try:
            reply = self.servers.sqs("ReceiveMessage", queue, {}, key)
        except Failure as error:
            reply = str(error)
        expect("AccessDenied" in reply, True, f"the refusal in {reply}")
        messages = self.expect_bodies("plain", ["urgent", LARGE_BODY, "by key"])
        expected = {"MessageAttributes": ATTRIBUTES, "Attributes": {"MessageGroupId": "tenant"}}
        expect(messages[1], expected, "the large message")
        # This is refused unless the message is in flight.
        receipt = self.known["receipt"]
        self.sqs("ChangeMessageVisibility", "plain", ReceiptHandle=receipt, VisibilityTimeout=60)

        for body in ["3", "4"]:
            self.send("jobs.fifo", body, MessageGroupId="group", MessageDeduplicationId=body)
        self.expect_bodies("jobs.fifo", [])
        self.sqs("DeleteMessage", "jobs.fifo", ReceiptHandle=self.known["fifo_receipt"])
        self.expect_bodies("jobs.fifo", ["2", "3", "4"])

        repeat = self.send("paused", "twice", **attribute("tercet.unique-key", "k"))
        expect(repeat, self.known["unique"], "the id of a unique message")
        self.expect_bodies("paused", [])
        self.sqs("UntagQueue", "paused", TagKeys=["tercet:paused"])
        self.expect_bodies("paused", ["once"])
        self.expect_bodies("dead", ["poison"])
        self.tercet("topic publish PART-events after")
        self.expect_bodies("subscriber", ["before", "after"])

    def use_app(self):
        get, post = self.servers.get, self.servers.post
        user, token = self.known["session"]
        get("account", {"user": user}, token)
        session = post("sign-in", {"username": f"user-{self.name}", "password": PASSWORD})
        expect(session["user"], user, "the user who signs in")
        # Bob's share and the refund are repeats, and move no money.
        for user in [self.bob, self.eve]:
            post("open", {"user": user, "packet": self.known["packet"]})
        self.call_merchant("refund", number="paid", refund="part", amount_fen=100)
        self.pay("open", 70)
        self.expect_balances(7_630, 300, 300)

    def expect_expired(self):
        """Years after `use`: only delayed messages remain, the schedule has sent, the last share is back."""
        retry(lambda: self.expect_visible("plain", 2))
        self.expect_bodies("plain", ["delayed", "much later"])
        expect(self.receive("scheduled", 1), [{"Body": "report"}], "the scheduled message")
        self.expect_balances(7_930, 300, 300)
