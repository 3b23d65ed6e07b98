# A service with three checks, a canary and a template that reads the key site/greeting.
job "site" {
  meta { edition = "1" }

  group "site" {
    count = 2

    update {
      canary           = 1
      min_healthy_time = "1s"
    }

    network {
      port "http" {}
    }

    task "site" {
      driver         = "raw_exec"
      shutdown_delay = "2s"

      config {
        command = "/usr/bin/python3"
        args    = ["-m", "http.server", "--directory", "local", "${NOMAD_PORT_http}"]
      }

      template {
        destination = "local/index.html"
        change_mode = "noop"
        data        = <<-EOT
          {{ key "site/greeting" }} {{ range service "nomad-client" }}{{ .Node }} {{ end }}
        EOT
      }

      service {
        name        = "site"
        port        = "http"
        tags        = ["live"]
        canary_tags = ["canary"]

        check {
          name     = "page"
          type     = "http"
          path     = "/"
          interval = "2s"
          timeout  = "2s"
        }

        check {
          name     = "port"
          type     = "tcp"
          interval = "2s"
          timeout  = "2s"
        }

        check {
          name     = "script"
          type     = "script"
          command  = "/bin/true"
          interval = "2s"
          timeout  = "2s"
        }
      }
    }
  }
}
