"""websocketd beside a sidecar unit, and the client of the library `websockets`: echoes on one connection."""

import asyncio
import random

from tests.proving.scene import Scene

scene = Scene("websocket", 8765, packages=("websocketd", "python3-websockets"))


@scene.starts
def start(mesh):
    mesh.enable(scene, f"websocketd --address 127.0.0.1 --port {scene.port} cat")


@scene.client(keeps=True, opaque=True)
def websocket_echo(log):
    import websockets

    async def chat():
        async with websockets.connect(f"ws://127.0.0.1:{scene.port}/", open_timeout=None) as socket:
            log.connected()
            while log.goes_on(random.uniform(0, 1)):
                sent = random.randbytes(random.randrange(1, 20_000)).hex()
                await socket.send(sent)
                log.answered(await socket.recv(), sent)

    asyncio.run(chat())
