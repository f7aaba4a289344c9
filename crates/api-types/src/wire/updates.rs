//! Image updates. Docker lacks these objects.

use std::collections::BTreeMap;

use super::{
    common::{Map, object},
    state::ImageState,
};

object! {
    /// What a deployment's files say beyond the specs. An image update needs it.
    Recipe {
        /// The options of `x-updates`, if the project has it.
        updates: Option<Map> = "Updates" omitempty;
        /// The value of `x-restore-points`.
        restore_points: String = "RestorePoints" omitempty;
        /// The Compose files, profiles and environment, in the client's own format.
        sources: String = "Sources" omitempty;
        services: BTreeMap<String, RecipeService> = "Services";
        /// In a request: the deployment covers only some of the project's services.
        is_partial: bool = "Partial" omitempty;
        /// In a response: a deploy token has written a part of the recipe.
        is_confined: bool = "Confined" omitempty;
    }

    RecipeService {
        /// The services that must complete before this one starts.
        migrations: Vec<String> = "Migrations" omitempty;
        /// The other dependencies and the `pre_start` steps, in the client's own format.
        settings: String = "Settings" omitempty;
        /// In a response: the image that counts as deployed. The spec of a one-shot service may
        /// have another one, because it is never rolled back.
        image: String = "Image" omitempty;
        /// In a response: the service is a one-shot service or a job without a schedule.
        is_one_shot: bool = "OneShot" omitempty;
        /// In a response: more than the image of that service has changed since it was recorded.
        is_altered: bool = "Altered" omitempty;
        /// In a response: another token may have chosen the image, so no other service may get it.
        is_untrusted: bool = "Untrusted" omitempty;
    }

    /// The image of a service, compared with its tag in the registry.
    ImageStatus {
        service: String = "Service";
        image: String = "Image";
        state: ImageState = "State";
        /// The tag with its new digest, if the state is `outdated`.
        newest: String = "Newest" omitempty;
        error: String = "Error" omitempty;
        /// The service has the label `shoal.updates=false`.
        is_excluded: bool = "Excluded" omitempty;
        /// What `x-updates` does with the new digest.
        update: String = "Update" omitempty;
    }
}
