# A service in the mesh, whose Envoy runs without Docker.
job "stock" {
  group "stock" {
    network { mode = "bridge" }

    service {
      name = "stock"
      port = "8080"

      check {
        type     = "http"
        path     = "/"
        expose   = true
        interval = "2s"
        timeout  = "2s"
      }

      connect {
        sidecar_service {}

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

    task "stock" {
      driver = "raw_exec"

      config {
        command = "/usr/bin/python3"
        args    = ["-m", "http.server", "--bind", "127.0.0.1", "--directory", "local", "8080"]
      }

      template {
        destination = "local/index.html"
        data        = "in stock"
      }
    }
  }
}
