"""Drives a cluster with Tencent's unmodified Python SDK and prints the results as JSON.

Usage: drive.py SCENARIO URL,URL,... QUEUE [ID SECRET]
Scenarios: all, topics, permissions, produce, drain

The script only reports. tests/end_to_end/cmq_sdk.rs checks the results.
"""

import json
import logging
import sys
import threading
import time

from cmq.account import Account
from cmq.cmq_exception import CMQExceptionBase, CMQServerException
from cmq.queue import Message, QueueMeta
from cmq.subscription import SubscriptionMeta
from cmq.topic import Message as TopicMessage
from cmq.topic import TopicMeta

KEY = ("AKIDlocal", "local")


def account(url, key=KEY):
    result = Account(url, *key)
    result.set_log_level(logging.CRITICAL)
    return result


def outcome(call, *args, **kwargs):
    """What a call returns, or its error as the SDK shows it to an application."""
    try:
        return call(*args, **kwargs)
    except CMQServerException as error:
        return {"code": error.code, "message": error.message, "data": error.data}
    except CMQExceptionBase as error:
        return {"network": str(error)}


def status(call, *args, **kwargs):
    """`ok`, or code and message of the error."""
    response = outcome(call, *args, **kwargs)
    if isinstance(response, dict) and "network" in response:
        return response["network"]
    if isinstance(response, dict) and "data" in response:
        return "%d %s" % (response["code"], response["message"])
    return "ok"


def raw(client, action, params):
    """Signs and sends an action that has no method in the SDK."""
    return json.loads(client.request(action, params).data)


def meta(**changes):
    result = QueueMeta()
    for name, value in changes.items():
        setattr(result, name, value)
    return result


def text(message):
    return message.msgBody


def queues(urls, name, results):
    """Creates, lists, gets and sets a queue, each through a different node."""
    a, b, c = [account(url).get_queue(name) for url in urls]
    settings = meta(
        pollingWaitSeconds=0, visibilityTimeout=30, maxMsgSize=65536, msgRetentionSeconds=3600
    )
    results["create"] = status(a.create, settings)
    results["create again"] = status(b.create, settings)
    results["create misnamed"] = status(account(urls[0]).get_queue("1q").create, settings)
    total, listed, after = account(urls[2]).list_queue(searchWord=name)
    results["list"] = [total, [queue["queueName"] for queue in listed], after]
    results["list ids"] = [type(queue["queueId"]).__name__ for queue in listed]
    attributes = b.get_attributes()
    fields = [
        "maxMsgHeapNum",
        "pollingWaitSeconds",
        "visibilityTimeout",
        "maxMsgSize",
        "msgRetentionSeconds",
    ]
    counts = [
        "activeMsgNum",
        "inactiveMsgNum",
        "rewindSeconds",
        "rewindmsgNum",
        "minMsgTime",
        "delayMsgNum",
    ]
    results["get"] = [getattr(attributes, field) for field in fields + counts]
    results["times"] = (
        attributes.createTime > 1500000000 and attributes.lastModifyTime >= attributes.createTime
    )
    results["set"] = status(
        c.set_attributes, meta(visibilityTimeout=20, maxMsgSize=65536, msgRetentionSeconds=3600)
    )
    results["get after set"] = a.get_attributes().visibilityTimeout
    results["set out of range"] = status(c.set_attributes, meta(visibilityTimeout=0))


def messages(urls, name, results):
    """Sends, receives and deletes messages, each through a different node."""
    a, b, c = [account(url).get_queue(name) for url in urls]
    results["receive nothing"] = status(a.receive_message, 0)
    bodies = ["hello world", "@home", '中文 +&=% \n"', "x" * 65536]
    sent = [a.send_message(Message(body)).msgId for body in bodies]
    results["ids"] = all(isinstance(number, str) and number.isdigit() for number in sent) and len(
        set(sent)
    ) == len(sent)
    results["send too large"] = status(a.send_message, Message("x" * 65537))
    results["send empty"] = status(a.send_message, Message(""))
    results["send far too large"] = status(a.send_message, Message("x" * 1200000))
    received = [b.receive_message(1) for _ in bodies]
    results["bodies"] = sorted(map(text, received)) == sorted(bodies)
    results["same ids"] = sorted(message.msgId for message in received) == sorted(sent)
    first = received[0]
    results["message"] = [
        type(first.receiptHandle).__name__,
        first.dequeueCount,
        0 <= first.nextVisibleTime - first.firstDequeueTime - 20 <= 1,
        abs(first.enqueueTime - time.time()) < 60,
    ]
    results["delete"] = [status(c.delete_message, message.receiptHandle) for message in received]
    results["delete again"] = status(c.delete_message, first.receiptHandle)
    results["delete nonsense"] = status(c.delete_message, "abc")
    batches(a, b, c, results)


def batches(a, b, c, results):
    bodies = ["batch %d" % number for number in range(16)]
    sent = a.batch_send_message([Message(body) for body in bodies])
    results["batch send"] = len({message.msgId for message in sent})
    results["batch send 17"] = status(a.batch_send_message, [Message("x")] * 17)
    received = b.batch_receive_message(16, 1)
    results["batch receive"] = sorted(map(text, received)) == sorted(bodies)
    handles = [message.receiptHandle for message in received]
    results["batch delete"] = status(c.batch_delete_message, handles[:8])
    partial = outcome(c.batch_delete_message, handles[7:9])
    results["batch delete a part"] = [
        partial["code"],
        [error["code"] for error in partial["data"]["errorList"]],
    ]
    results["batch delete none"] = status(c.batch_delete_message, handles[:2])
    results["batch delete the rest"] = status(c.batch_delete_message, handles[9:])
    results["left"] = [b.get_attributes().activeMsgNum, b.get_attributes().inactiveMsgNum]


def polls(urls, name, results):
    """Long polls time out on time and wake for a message sent through another node."""
    a, b, c = [account(url).get_queue(name) for url in urls]
    for waiting in (a, b, c):
        started = time.monotonic()
        outcome_text = status(waiting.receive_message, 2)
        results.setdefault("poll", []).append(
            [outcome_text, 1.9 < time.monotonic() - started < 3.5]
        )
    for waiting, sending in ((a, b), (b, c), (c, a)):
        sender = threading.Timer(0.5, sending.send_message, [Message("wake")])
        sender.start()
        started = time.monotonic()
        message = waiting.receive_message(10)
        results.setdefault("wake", []).append([message.msgBody, time.monotonic() - started < 3])
        sender.join()
        waiting.delete_message(message.receiptHandle)
    a.send_message(Message("late"), 2)
    results["delayed"] = b.get_attributes().delayMsgNum
    results["not yet"] = status(b.receive_message, 0)
    late = c.receive_message(8)
    results["late"] = late.msgBody
    c.delete_message(late.receiptHandle)


def signatures(urls, name, results):
    sha256 = account(urls[0])
    sha256.set_sign("sha256")
    results["sha256"] = sha256.list_queue(searchWord=name)[0]
    getter = account(urls[1])
    getter.get_client().set_method("GET")
    results["GET"] = status(getter.get_queue(name).send_message, Message("by GET @+&"))
    results["by GET"] = account(urls[0]).get_queue(name).receive_message(1).msgBody
    results["wrong key"] = status(account(urls[0], ("AKIDlocal", "wrong")).list_queue)
    results["wrong id"] = status(account(urls[0], ("AKIDnobody", "local")).list_queue)
    results["no id"] = status(account(urls[0], ("nobody", "local")).list_queue)


def extras(urls, name, results):
    client = account(urls[0]).get_client()
    dead, work = name + "-dead", name + "-work"
    results["create dead"] = raw(client, "CreateQueue", {"queueName": dead})["code"]
    rule = {
        "queueName": work,
        "deadLetterQueueName": dead,
        "policy": 0,
        "maxReceiveCount": 1,
        "visibilityTimeout": 1,
    }
    results["create work"] = raw(client, "CreateQueue", rule)["code"]
    attributes = raw(client, "GetQueueAttributes", {"queueName": work})
    results["rule"] = [
        attributes["deadLetterQueueName"],
        attributes["policy"],
        attributes["maxReceiveCount"],
        attributes["rewindMsgNum"],
    ]
    sources = raw(client, "DescribeDeadLetterSourceQueues", {"deadLetterQueueName": dead})
    results["sources"] = [
        sources["totalCount"],
        [queue["queueName"] for queue in sources["queueList"]],
    ]
    account(urls[1]).get_queue(work).send_message(Message("poison"))
    account(urls[1]).get_queue(work).receive_message(1)
    # The message moves when the next receive passes it over, after its timeout.
    status(account(urls[1]).get_queue(work).receive_message, 3)
    results["dead letter"] = account(urls[2]).get_queue(dead).receive_message(10).msgBody
    results["unbind"] = raw(client, "UnbindDeadLetter", {"queueName": work})["code"]
    results["unbound"] = "deadLetterQueueName" in raw(
        client, "GetQueueAttributes", {"queueName": work}
    )
    account(urls[1]).get_queue(work).send_message(Message("dropped"))
    results["clear"] = raw(client, "ClearQueue", {"queueName": work})["code"]
    results["cleared"] = status(account(urls[2]).get_queue(work).receive_message, 0)
    results["route"] = len(raw(client, "QueryQueueRoute", {"queueName": work})["addr"])
    results["rewind"] = status(account(urls[0]).get_queue(name).rewindQueue, int(time.time()) - 10)
    rewind(urls, name + "-rewindable", results)
    results["unknown action"] = raw(client, "Dance", {})["message"]
    for queue in (work, dead, name):
        results.setdefault("delete queues", []).append(
            status(account(urls[1]).get_queue(queue).delete)
        )
    results["misnamed"] = status(account(urls[2]).get_queue(name + ".1").get_attributes)
    results["deleted"] = status(account(urls[2]).get_queue(name).get_attributes)
    results["send to deleted"] = status(account(urls[0]).get_queue(name).send_message, Message("x"))


def rewind(urls, name, results):
    """A rewind restores deleted messages in their order."""
    a, b, c = [account(url).get_queue(name) for url in urls]
    a.create(meta(rewindSeconds=600, msgRetentionSeconds=3600))
    for body in ("one", "two"):
        a.send_message(Message(body))
    first = [b.receive_message(5) for _ in range(2)]
    for message in first:
        b.delete_message(message.receiptHandle)
    results["rewindable"] = c.get_attributes().rewindmsgNum
    results["empty before"] = status(c.receive_message, 0)
    results["rewind to the start"] = status(c.rewindQueue, int(first[0].enqueueTime))
    results["received again and deleted"] = [
        [a.receive_message(5).msgBody for _ in range(2)],
        status(a.delete),
    ]


def all_actions(urls, name):
    results = {}
    for steps in (queues, messages, polls, signatures, extras):
        steps(urls, name, results)
    return results


def topics(urls, name):
    results = {}
    a, b, c = map(account, urls)
    results["queue"] = status(a.get_queue(name).create, meta())
    topic, settings = a.get_topic(name), TopicMeta()
    results["create"] = status(topic.create, settings)
    results["list"] = status(b.list_topic, name)
    results["get"] = status(c.get_topic(name).get_attributes)
    settings.maxMsgSize = 2048
    results["set"] = status(topic.set_attributes, settings)
    results["publish without subscribers"] = status(topic.publish_message, TopicMessage("x"))
    rule = SubscriptionMeta()
    rule.Endpoint, rule.Protocal, rule.NotifyContentFormat, rule.FilterTag = (
        name,
        "queue",
        "SIMPLIFIED",
        ["a"],
    )
    subscription = b.get_subscription(name, "s")
    results["subscribe"] = status(subscription.create, rule)
    results["list subscriptions"] = status(c.get_topic(name).list_subscription)
    results["get subscription"] = status(c.get_subscription(name, "s").get_attributes)
    results["publish"] = status(topic.publish_message, TopicMessage("to a", ["a"]))
    results["batch publish"] = status(
        c.get_topic(name).batch_publish_message, [TopicMessage("b")] * 2, ["a"]
    )
    results["arrived"] = [status(b.get_queue(name).receive_message, 5) for _ in range(3)]
    rule.FilterTag = ["b"]
    results["set subscription"] = status(subscription.set_attributes, rule)
    results["clear tags"] = status(subscription.clearFilterTags)
    # The topic filters by tags, so binding keys have no effect.
    rule.FilterTag, rule.bindingKey = [], ["x.#"]
    results["set keys"] = status(subscription.set_attributes, rule)
    results["publish without a key"] = status(topic.publish_message, TopicMessage("to all"))
    results["delete too early"] = status(topic.delete)
    results["unsubscribe"] = status(subscription.delete)
    results["delete"] = status(topic.delete)
    return results


def permissions(urls, name, *key):
    """Tries to send, receive and delete the queue with a key, through each node."""
    results = []
    for url in urls:
        queue = account(url, key).get_queue(name)
        results.append(
            [
                status(queue.send_message, Message("x")),
                status(queue.receive_message, 0),
                status(queue.delete),
            ]
        )
    return results


def produce(urls, name):
    """Sends numbers through all nodes until stdin ends. Only code 6000 means "unknown"."""
    stop, outcomes = threading.Event(), {"sent": [], "refused": [], "unknown": [], "codes": []}

    def send(url, first):
        queue = account(url).get_queue(name)
        number = first
        while not stop.is_set():
            response = outcome(queue.send_message, Message(str(number)))
            if not isinstance(response, dict):
                outcomes["sent"].append(number)
            elif "network" in response or response["code"] == 6000:
                outcomes["unknown"].append(number)
                time.sleep(0.05)
            else:
                outcomes["refused"].append(number)
                outcomes["codes"].append(response["code"])
                time.sleep(0.05)
            number += len(urls)

    threads = [threading.Thread(target=send, args=(url, first)) for first, url in enumerate(urls)]
    for thread in threads:
        thread.start()
    sys.stdin.read()
    stop.set()
    for thread in threads:
        thread.join()
    return outcomes


def drain(urls, name):
    """Receives and deletes all messages, through the nodes in turn, until six calls get none."""
    drained, misses, turn = [], 0, 0
    # The first calls may fail, because one node is dead.
    while misses < 6:
        queue = account(urls[turn % len(urls)]).get_queue(name)
        turn += 1
        response = outcome(queue.batch_receive_message, 16, 1)
        if isinstance(response, dict):
            misses += 1
            continue
        misses = 0
        drained += [int(message.msgBody) for message in response]
        outcome(queue.batch_delete_message, [message.receiptHandle for message in response])
    return drained


if __name__ == "__main__":
    scenario = {
        "all": all_actions,
        "topics": topics,
        "permissions": permissions,
        "produce": produce,
        "drain": drain,
    }[sys.argv[1]]
    print(json.dumps(scenario(sys.argv[2].split(","), *sys.argv[3:])))
