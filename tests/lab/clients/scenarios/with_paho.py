import socket
import time

import paho.mqtt.client as mqtt
import pika
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from scenarios import LOGIN, URL, scenario, within


def connect(name="", prepare=lambda _: None, options=None, **settings):
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, name, reconnect_on_failure=False, **settings)
    client.username_pw_set(f"{LOGIN['vhost']}:{LOGIN['username']}", LOGIN["password"])
    client.answers, client.inbox = [], []
    client.on_subscribe = lambda _, __, ___, codes, ____: client.answers.extend(codes)
    client.on_message = lambda _, __, message: client.inbox.append(message.payload)
    prepare(client)
    client.connect(LOGIN["host"], LOGIN["mqtt_port"], **(options or {}))
    client.loop_start()
    assert within(10, client.is_connected)
    return client


def subscribed(client, topic, qos=0):
    client.subscribe(topic, qos)
    assert within(10, lambda: client.answers)
    assert not client.answers.pop().is_failure
    return client


def cut(client):
    client.socket().shutdown(socket.SHUT_RDWR)
    client.loop_stop()


@scenario
def clean_sessions():
    """Paho: clean sessions with QoS 0 and 1, in MQTT 3.1.1 and 5"""
    versions = (mqtt.MQTTv311, mqtt.MQTTv5)
    clients = [subscribed(connect(protocol=version), "room/+", qos) for version in versions for qos in (0, 1)]
    connect().publish("room/temperature", "21", 1)
    within(10, lambda: all(client.inbox for client in clients))
    return [client.inbox for client in clients]


@scenario
def flaky_device():
    """Paho: a persistent session whose connection breaks 23 times before it acknowledges"""
    cut(subscribed(connect("flaky", clean_session=False), "commands", 1))
    connect().publish("commands", "open", 1).wait_for_publish(10)
    received = 0
    for _ in range(23):
        client = connect("flaky", clean_session=False, manual_ack=True)
        received += bool(within(3, lambda: client.inbox))  # noqa: B023
        cut(client)
    return received


@scenario
def wills():
    """Paho: a will, and one with a delay"""
    watcher, delay, session = connect(), Properties(PacketTypes.WILLMESSAGE), Properties(PacketTypes.CONNECT)
    subscribed(watcher, "state/#", 1)
    delay.WillDelayInterval, session.SessionExpiryInterval = 2, 60
    cut(connect("pump", lambda client: client.will_set("state/pump", "now", 1)))
    options = {"options": {"properties": session}, "protocol": mqtt.MQTTv5}
    cut(connect("valve", lambda client: client.will_set("state/valve", "later", 1, properties=delay), **options))
    within(15, lambda: len(watcher.inbox) == 2)
    return watcher.inbox


@scenario
def unheard_will():
    """A delayed MQTT will is due while nobody subscribes to it"""
    delay, session = Properties(PacketTypes.WILLMESSAGE), Properties(PacketTypes.CONNECT)
    delay.WillDelayInterval, session.SessionExpiryInterval = 2, 300
    options = {"options": {"properties": session}, "protocol": mqtt.MQTTv5}
    cut(connect("meter", lambda client: client.will_set("meter/state", "gone", 1, properties=delay), **options))
    time.sleep(10)
    late = subscribed(connect(), "meter/state")
    return "Gives it to a later subscriber" if within(25, lambda: late.inbox) else "Drops it"


@scenario
def large_retained():
    """Paho: a retained message of 25 kB"""
    gateway = subscribed(connect(), "inventory")
    gateway.publish("inventory", b"x" * 25_000, retain=True)
    within(10, lambda: gateway.inbox)
    return [len(body) for body in gateway.inbox], gateway.is_connected()


@scenario
def many_devices():
    """Paho: 210 subscribers, and then an AMQP declaration"""
    devices = [subscribed(connect(), f"device/{number}") for number in range(210)]
    with pika.BlockingConnection(pika.URLParameters(URL)) as connection:
        connection.channel().queue_declare("beside-devices", durable=True)
    connected = sum(device.is_connected() for device in devices)
    for device in devices:
        device.disconnect()
    return connected


@scenario
def too_much_retained():
    """An MQTT client retains 20 MB"""
    client = connect()
    for number in range(20):
        client.publish(f"firmware/{number}", b"x" * 1_000_000, retain=True)
    last = client.publish("done", "", 1)
    within(30, lambda: not client.is_connected() or last.is_published())
    time.sleep(1)
    return "Retains them" if client.is_connected() else "Closes the connection"
