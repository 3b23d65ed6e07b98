terraform {
  required_providers {
    consul = { source = "registry.terraform.io/hashicorp/consul" }
  }
}

variable "word" {}
variable "key" {}

resource "consul_acl_policy" "it" {
  name        = "orders"
  datacenters = ["dc1"]
  rules       = "key_prefix \"${var.word}/\" { policy = \"read\" }\n"
}

resource "consul_acl_role" "it" {
  name     = "orders"
  policies = [consul_acl_policy.it.id]
  service_identities { service_name = var.word }
  node_identities {
    node_name  = "vm1"
    datacenter = "dc1"
  }
  templated_policies {
    template_name = "builtin/service"
    template_variables { name = "stock" }
  }
}

resource "consul_acl_token" "it" {
  description = var.word
  policies    = [consul_acl_policy.it.name]
  roles       = [consul_acl_role.it.name]
  local       = true
}

data "consul_acl_token_secret_id" "it" { accessor_id = consul_acl_token.it.id }

output "secret" {
  value     = data.consul_acl_token_secret_id.it.secret_id
  sensitive = true
}

resource "consul_acl_auth_method" "it" {
  name          = "idp"
  type          = "jwt"
  max_token_ttl = "8h"
  config_json = jsonencode({
    JWTValidationPubkeys = [var.key]
    BoundAudiences       = [var.word]
    ClaimMappings        = { sub = "name" }
  })
}

# The servers give its tokens a lifetime, which must not show as a change in the next plan.
resource "consul_acl_auth_method" "people" {
  name = "people"
  type = "oidc"
  config_json = jsonencode({
    OIDCDiscoveryURL    = "https://localhost:1"
    OIDCClientID        = "weft"
    OIDCClientSecret    = "secret"
    AllowedRedirectURIs = ["http://localhost:8550/oidc/callback"]
  })
  lifecycle { ignore_changes = [config_json, config] } # the secret never reads back
}

resource "consul_acl_binding_rule" "it" {
  auth_method = consul_acl_auth_method.it.name
  selector    = "value.name == \"${var.word}\""
  bind_type   = "role"
  bind_name   = consul_acl_role.it.name
}

resource "consul_config_entry" "defaults" {
  kind        = "service-defaults"
  name        = "orders"
  config_json = jsonencode({ Protocol = "http", Meta = { word = var.word }, Expose = {}, MeshGateway = {} })
}

resource "consul_config_entry" "intentions" {
  kind = "service-intentions"
  name = "orders"
  config_json = jsonencode({
    Sources = [for it in ["web", var.word] : { Name = it, Action = "allow", Precedence = 9, Type = "consul" }]
  })
}

resource "consul_config_entry_service_intentions" "it" {
  name = "stock"
  sources {
    name       = var.word
    action     = "allow"
    precedence = 9
  }
}

resource "consul_intention" "it" {
  source_name      = "web"
  destination_name = "db"
  action           = "allow"
  description      = var.word
}

resource "consul_key_prefix" "it" {
  path_prefix = "first/"
  subkeys     = { greeting = var.word }
}

resource "consul_keys" "it" {
  key {
    path   = "second/greeting"
    value  = var.word
    delete = true
  }
}
