#!/usr/bin/env python3
"""Sends messages around a ring of users with slixmpp or paho-mqtt, and reports the longest gap between two deliveries to one user.

Usage: independent_sessions.py xmpp|mqtt SECONDS DIRECTORY HOST...

It starts when DIRECTORY/go exists, has a user on each HOST, and writes DIRECTORY/independent.json. It shares no code with firedrill.
Used by results.py.
"""

import asyncio
import json
import pathlib
import sys
import time

import paho.mqtt.client as paho
import slixmpp

PAUSE = 0.05


async def xmpp(host, user, received):
    client = slixmpp.ClientXMPP(f"{user}@localhost/only", "secret", plugin_config={"feature_mechanisms": {"unencrypted_plain": True}})
    client.enable_plaintext, client.enable_starttls, client.enable_direct_tls = True, False, False
    client.register_plugin("xep_0077", {"force_registration": True})

    async def register(_form):
        request = client.Iq(stype="set")
        request["register"]["username"], request["register"]["password"] = user, "secret"
        await request.send()

    client.add_event_handler("register", register)
    client.add_event_handler("message", lambda message: message["type"] == "chat" and received())
    client.connect(host, 5222)
    await client.wait_until("session_start")
    client.send_presence()
    return lambda to: client.send_message(f"{to}@localhost/only", "1", mtype="chat")


async def mqtt(host, user, received):
    client = paho.Client(paho.CallbackAPIVersion.VERSION2, user, clean_session=False)
    client.on_connect = lambda *_: client.subscribe(user, qos=1)
    client.on_message = lambda *_: received()
    client.connect(host, 1883)
    client.loop_start()
    return lambda to: client.publish(to, "1", qos=1)


async def main(protocol, seconds, directory, *hosts):
    directory = pathlib.Path(directory)
    async with asyncio.timeout(300):
        while not (directory / "go").exists():
            await asyncio.sleep(PAUSE)
    arrivals = [[] for _ in hosts]
    connect = {"xmpp": xmpp, "mqtt": mqtt}[protocol]
    logins = [connect(host, f"independent{n}", lambda n=n: arrivals[n].append(time.monotonic())) for n, host in enumerate(hosts)]
    # A later start would miss the fault.
    senders = await asyncio.wait_for(asyncio.gather(*logins), 7)
    end = time.monotonic() + float(seconds)
    while time.monotonic() < end:
        for n, send in enumerate(senders):
            send(f"independent{(n + 1) % len(hosts)}")
        await asyncio.sleep(PAUSE)
    if not all(times and times[-1] > end - 1 for times in arrivals):
        sys.exit("the deliveries had not resumed by the end")
    gap = max(after - before for times in arrivals for before, after in zip(times, times[1:]))
    (directory / "independent.json").write_text(json.dumps({"gap_ms": 1000 * gap, "bound_ms": 2000 * PAUSE}))


if __name__ == "__main__":
    if len(sys.argv) < 5:
        sys.exit(__doc__)
    asyncio.run(main(*sys.argv[1:]))
