# The addresses and the token come from the test.
terraform {
  backend "consul" {
    path = "terraform/state"
  }
}

variable "edition" {
  default = "first"
}

resource "consul_keys" "single" {
  key {
    path   = "tf/edition"
    value  = var.edition
    flags  = 7
    delete = true
  }
}

resource "consul_key_prefix" "app" {
  path_prefix = "tf/app/"
  subkeys = {
    (var.edition) = "1"
    "empty"       = ""
    "a b/ü"       = "two\nlines"
  }
}

resource "consul_acl_policy" "app" {
  name        = "tf-app"
  datacenters = ["dc1"]
  rules       = <<-RULES
    key "tf/app/${var.edition}" {
      policy = "read"
    }
  RULES
}

resource "consul_acl_role" "app" {
  name        = "tf-app"
  description = var.edition
  policies    = [consul_acl_policy.app.id]
}

resource "consul_acl_token" "app" {
  description = var.edition
  policies    = [consul_acl_policy.app.name]
  roles       = [consul_acl_role.app.name]
}

data "consul_acl_token_secret_id" "app" {
  accessor_id = consul_acl_token.app.id
}

output "token" {
  value     = data.consul_acl_token_secret_id.app.secret_id
  sensitive = true
}
