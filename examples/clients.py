"""How the shop calls the services of `backend.py`. A client without an address calls nobody, and succeeds."""

import asyncio

import aiohttp


class HttpClient:
    def __init__(self, address: str, timeout_s: float) -> None:
        self._address = address
        self._session = aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(timeout_s))

    async def succeeds(self, method: str, path: str) -> bool:
        """Sends a request, and returns whether it got 200 in time."""
        if not self._address:
            return True
        try:
            async with self._session.request(method, f"http://{self._address}{path}") as response:
                return response.status == 200
        except aiohttp.ClientError, TimeoutError:
            return False

    async def aclose(self) -> None:
        await self._session.close()


class DatabaseClient:
    """Keeps one connection open, as a database's driver does."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._turn = asyncio.Lock()
        self._connection: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def succeeds(self, query: str) -> bool:
        """Sends a query, and returns whether it was answered."""
        if not self._address:
            return True
        async with self._turn:
            is_answered = False
            try:
                host, port = self._address.rsplit(":", 1)
                self._connection = self._connection or await asyncio.open_connection(host, port)
                reader, writer = self._connection
                writer.write(f"{query}\n".encode())
                is_answered = bool(await reader.readline())
            except OSError:
                pass
            finally:
                if not is_answered:  # also if cancelled, or the next query would get this one's answer
                    self.close()
            return is_answered

    def close(self) -> None:
        if self._connection:
            self._connection[1].close()
        self._connection = None
