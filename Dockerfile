# Builds with any engine. The context of `make dist` holds the libraries, so its build needs no network.
#   docker build -t weft .
#   docker run --rm weft dev --help
# The full image has the C compiler for the sidecar's hot path.
FROM python:3.14 AS build
WORKDIR /src
COPY . .
ARG PIP_NO_INDEX=
ENV PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_FIND_LINKS=/src/wheels
# pip's bytecode stays: without it, every process would compile Weft and its libraries again.
RUN if [ -d wheels ]; then export PIP_NO_INDEX=1; fi \
 && python -m venv /opt/weft \
 && /opt/weft/bin/pip install --requirement release/requirements.txt \
 && /opt/weft/bin/pip install --requirement release/build-requirements.txt --target /tools \
 && PYTHONPATH=/tools /opt/weft/bin/pip install --no-deps --no-build-isolation .

FROM python:3.14-slim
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
