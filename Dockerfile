# Builds with any engine, and without a network where wheels/ holds what pip needs (`pip download`).
#   docker build -t weft .
#   docker run --rm weft dev --help
# The full image has the C compiler for the sidecar's hot path.
FROM python:3.11 AS build
WORKDIR /src
COPY pyproject.toml hatch_build.py README.md LICENSE constraints.txt ./
COPY weft weft
COPY registry registry
COPY sidecar sidecar
COPY ca ca
COPY systemd systemd
# Wheels that are beside the source are taken first; --build-arg PIP_NO_INDEX=1 takes nothing else.
COPY wheel[s] /wheels
ARG PIP_NO_INDEX=
# pip's bytecode stays: without it, every process would compile Weft and its libraries again.
RUN python -m venv /opt/weft \
 && /opt/weft/bin/python -m pip install --no-cache-dir --disable-pip-version-check \
      --find-links /wheels -c constraints.txt .

FROM python:3.11-slim
COPY --from=build /opt/weft /opt/weft
# A user of its own; state, if any is wanted, goes to /var/lib/weft (mount a volume there). /mesh is for a volume in which
# a registry shares what services need: a new volume belongs to the owner of the directory that it covers.
RUN echo 'weft:x:64321:64321::/var/lib/weft:/usr/sbin/nologin' >> /etc/passwd \
 && echo 'weft:x:64321:' >> /etc/group \
 && install -d -o 64321 -g 64321 -m 0700 /var/lib/weft \
 && install -d -o 64321 -g 64321 -m 0755 /mesh
ENV PATH=/opt/weft/bin:$PATH PYTHONDONTWRITEBYTECODE=1
USER 64321:64321
WORKDIR /var/lib/weft
VOLUME /var/lib/weft
# Ready, as the sidecar's admin port or the registry's API says it, is the orchestrator's to ask.
STOPSIGNAL SIGTERM
ENTRYPOINT ["/opt/weft/bin/weft"]
CMD ["--help"]
