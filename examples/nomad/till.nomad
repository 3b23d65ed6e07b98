# Passes each connection from its port 9080 through the mesh to stock.
job "till" {
  group "till" {
    network {
      mode = "bridge"
      port "http" { static = 9080 }
    }

    service {
      name = "till"
      port = "http"

      connect {
        sidecar_service {
          proxy {
            upstreams {
              destination_name = "stock"
              destination_type = "service"
              local_bind_port  = 9191
            }
          }
        }

        sidecar_task {
          driver = "raw_exec"
          env { CONSUL_GRPC_ADDR = "unix://../alloc/tmp/consul_grpc.sock" }

          config {
            command = "envoy"
            args    = ["-c", "secrets/envoy_bootstrap.json", "--disable-hot-restart", "--concurrency", "1"]
          }
        }
      }
    }

    task "till" {
      driver = "raw_exec"

      config {
        command = "socat"
        args    = ["TCP-LISTEN:9080,fork,reuseaddr", "TCP:${NOMAD_UPSTREAM_ADDR_stock}"]
      }
    }
  }
}
