"""Redis beside a sidecar unit: a SUBSCRIBE, on which only the server sends, and short calls."""

import random

from tests.proving.scene import Scene

scene = Scene("redis", 6379, packages=("redis-server", "python3-redis"))
TICK = "return redis.call('publish', 'ticks', redis.call('incr', 'ticks'))"


@scene.starts
def start(mesh):
    mesh.enable(scene, f"redis-server --bind 127.0.0.1 --port {scene.port} --save ''")
    mesh.start(mesh.back, "redis-ticks", f'redis-cli -r -1 -i 1 eval "{TICK}" 0 > /dev/null')


@scene.client(keeps=True, opaque=True)
def redis_subscribe(log):
    import redis

    with redis.Redis("127.0.0.1", scene.port).pubsub(ignore_subscribe_messages=True) as feed:
        feed.subscribe("ticks")
        log.connected()
        log.follow(int(it["data"]) for it in feed.listen())


@scene.client(steady=True)
def redis_echo(log):
    while log.goes_on(1):
        word = f"{random.getrandbits(64):x}"
        log.answered(log.run("redis-cli", "-p", str(scene.port), "echo", word), f"{word}\n".encode())
